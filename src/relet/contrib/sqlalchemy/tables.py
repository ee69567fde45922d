"""The two tables that atomic tasks and the outbox need in the application's database."""

from __future__ import annotations

from sqlalchemy import (
    BigInteger,
    Column,
    Index,
    Integer,
    MetaData,
    String,
    Table,
    Text,
)
from sqlalchemy.dialects.mysql import LONGTEXT
from sqlalchemy.schema import BLANK_SCHEMA

from relet.store.external_tx import outbox, receipts
from relet.store.external_tx.application import (
    NAME_CHARS,
)


def add_tables(metadata: MetaData) -> None:
    """Add the tables `jobs_receipt` and `jobs_outbox` to your metadata, so that your migrations create them.

    They belong in the database's default schema, whichever schema the metadata names.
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
