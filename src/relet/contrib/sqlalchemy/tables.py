"""The two tables that atomic tasks and the outbox need in the application's database."""

from __future__ import annotations

from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Index,
    Integer,
    MetaData,
    String,
    Table,
    Text,
    event,
)
from sqlalchemy.dialects.mysql import LONGTEXT
from sqlalchemy.schema import BLANK_SCHEMA

from relet.contrib.sqlalchemy.engines import sql_on
from relet.store.external_tx import outbox, receipts
from relet.store.external_tx.application import NAME_CHARS


def add_tables(metadata: MetaData) -> None:
    """Add the tables `jobs_receipt` and `jobs_outbox` to your metadata, so that your migrations create them.

    They belong in the database's default schema, whichever schema the metadata names. When they are created on
    PostgreSQL, the roles of Supabase's Data API lose their access to them.
    """
    if receipts.TABLE in metadata.tables:
        return
    long_text = Text().with_variant(LONGTEXT(), "mysql", "mariadb")
    Table(
        receipts.TABLE,
        metadata,
        Column("id", String(receipts.ID_CHARS), primary_key=True),
        Column("name", String(NAME_CHARS), nullable=False),
        Column("job_id", String(outbox.TOKEN_CHARS), nullable=False),
        Column("flow_round", Integer, nullable=False),
        Column("made_at", BigInteger, nullable=False),
        Column("result", long_text),
        Index("jobs_receipt_made_at", "made_at"),
        schema=BLANK_SCHEMA,
    )
    Table(
        outbox.TABLE,
        metadata,
        Column("id", BigInteger().with_variant(Integer, "sqlite"), primary_key=True),
        Column("name", String(NAME_CHARS), nullable=False),
        Column("token", String(outbox.TOKEN_CHARS), nullable=False),
        Column("version", Integer, nullable=False),
        Column("made_at", BigInteger, nullable=False),
        Column("body", long_text, nullable=False),
        schema=BLANK_SCHEMA,
    )


# The listener is on the class, because an Alembic revision creates the tables from `Table` objects of its own.
@event.listens_for(Table, "after_create")
def close_new_table(table: Table, connection: object, **_details: object) -> None:
    """Keep a new outbox or table of receipts from Supabase's Data API. A migration that only prints SQL cannot."""
    is_ours = table.name in (receipts.TABLE, outbox.TABLE)
    if is_ours and isinstance(connection, Connection) and connection.dialect.name == "postgresql":
        receipts.close_to_public_roles(sql_on(connection))
