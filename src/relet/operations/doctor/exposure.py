"""Check that no public role of PostgreSQL can reach the store's tables, the outbox or the receipts.

Supabase gives every client of its Data API the role `anon` or `authenticated`, and may grant them each new table.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import NamedTuple

from relet.formats.textsafe import describe
from relet.operations.doctor.findings import DoctorInput, Findings, bad, note
from relet.rules.why.words import listed
from relet.runtime.clock import SECOND
from relet.store.db.statements import load
from relet.store.db.tables import table_names, view_names
from relet.store.external_tx import outbox, receipts
from relet.store.external_tx.application import ApplicationDatabase
from relet.store.external_tx.background import BackgroundConnector

CHECK = "public roles"
TIMEOUT_US = 5 * SECOND


class Access(NamedTuple):
    """A row of the statement `engine_public_access`. `schema` and `table` are quoted."""

    schema: str
    table: str
    root: str
    """The table's name, or for a partition that of its parent."""
    role: str
    can_write: bool


def check_store_exposure(context: DoctorInput) -> Findings:
    """Report the public roles that can reach the store."""
    if not (every := [Access(*row) for row in context.health.get("public_access", ())]):
        return
    names = table_names("postgres") | view_names("postgres")
    if not (own := [access for access in every if access.root in names]):
        return
    schema, roles = own[0].schema, _roles(own)
    if schema != "public" and own == every:
        advice = f"run this as the owner: revoke all on schema {schema} from {roles};"
    else:  # The application may need the schema. The default privileges would open each day's new partitions again.
        advice = (
            f"run this as the owner, and grant your own new tables one by one from then on: {_revoke(own)} "
            f"alter default privileges in schema {schema} revoke all on tables from {roles};"
        )
    yield from _report(own, f"Relet's tables in the schema {schema}", advice)


def check_outbox_exposure(context: DoctorInput) -> Findings:
    """Report the public roles that can reach Relet's two tables in the application's databases."""
    for database in context.snapshot.databases:
        try:
            own = [access for access in _read_access(database) if access.root in (outbox.TABLE, receipts.TABLE)]
        except Exception as error:  # noqa: BLE001  each ORM and driver has its own errors
            yield note(CHECK, f"not checked in the application's database: {describe(error)}")
            continue
        if own:
            advice = f"run this in the application's database as their owner: {_revoke(own)}"
            yield from _report(own, listed(_tables(own)), advice)


def _read_access(database: ApplicationDatabase) -> list[Access]:
    with closing(BackgroundConnector(database, TIMEOUT_US)) as connector, connector.connect() as sql:
        if sql.vendor != "postgresql":
            return []
        return [Access(*row) for row in sql.rows(load("postgres")["engine_public_access"], schema="")]


def _report(accesses: Sequence[Access], tables: str, advice: str) -> Findings:
    if writes := [access for access in accesses if access.can_write]:
        yield bad(CHECK, f"{_roles(writes)} can write to {tables}, and so decide which jobs run", advice)
    else:
        yield note(CHECK, f"{_roles(accesses)} can read {tables}, and so the arguments or results of jobs", advice)


def _revoke(accesses: Sequence[Access]) -> str:
    return f"revoke all on {', '.join(_tables(accesses))} from {_roles(accesses)};"


def _tables(accesses: Iterable[Access]) -> list[str]:
    return sorted({f"{access.schema}.{access.table}" for access in accesses})


def _roles(accesses: Iterable[Access]) -> str:
    return ", ".join(sorted({access.role.replace("public", "PUBLIC") for access in accesses}))
