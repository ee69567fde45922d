"""Fatal errors that arrive right after a normal reply.

When its server goes away, a pooler sends a fatal error after the replies that it has already forwarded, and then closes
the connection. One statement then has two replies.
"""

from contextlib import nullcontext
from typing import Any, NamedTuple, cast

import pytest

from relet.errors import OutcomeUnknown, StoreUnavailable, Unconfirmed
from relet.store.open import open_store
from relet.store.postgres.address import Address
from relet.store.postgres.db_connection import PostgresDbConnection
from tests.crash.operations import ACTS
from tests.crash.proxied_store import ProxiedStore
from tests.support.proxy import BACKEND

OPERATIONS = [
    "enqueue_one",
    "enqueue_several",
    "enqueue_keyed",
    "claim",
    "settle_failure",
    "settle_and_claim",
    "cancel_ready",
    "renew",
]


@pytest.mark.slow
@pytest.mark.parametrize("pooler", ["0", "1"])
@pytest.mark.parametrize("kind", [b"C", b"Z", b"D"])
@pytest.mark.parametrize("name", OPERATIONS)
def test_caller_is_told_correctly_what_was_written_after_a_fatal_postgres_error(
    proxied: ProxiedStore, name: str, kind: bytes, pooler: str
) -> None:
    proxied.url += f"&pooler={pooler}"
    store, act = proxied.opened(ACTS[name], warm=False), ACTS[name](proxied.stage)
    proxied.proxy.forget()
    act.call(store)
    reference, count = proxied.shape(act), proxied.proxy.kinds(BACKEND).count(kind)
    store.close()
    for nth in range(1, count + 1):
        for when in ("before", "after"):
            act = ACTS[name](proxied.stage)
            before, store = proxied.shape(act), open_store(proxied.url)
            trap = proxied.proxy.trap(BACKEND, nth, kind=kind, when=when, action="fail")
            try:
                act.call(store)
                allowed = [reference]
            except OutcomeUnknown:
                allowed = [before, reference]
            except StoreUnavailable:
                allowed = [before]
            assert trap.sprung.wait(5)
            store.close()
            proxied.all_gone()
            assert proxied.shape(act) in allowed, f"failed {when} {kind!r} number {nth}"
            (act.again or act.call)(proxied.store)
            assert proxied.shape(act) == reference, f"failed {when} {kind!r} number {nth}, then repeated"


class Notice(NamedTuple):
    """A fake server warning with only the fields that Relet reads."""

    source_function: str
    message_primary: str
    sqlstate: str = "57P01"
    severity_nonlocalized: str = "WARNING"


@pytest.mark.parametrize(
    ("notice", "expectation"),
    [
        (Notice("quickdie", "terminating connection due to immediate shutdown command"), nullcontext()),
        (Notice("SyncRepWaitForLSN", "canceling the wait for synchronous replication"), pytest.raises(Unconfirmed)),
    ],
)
def test_commit_raises_an_error_if_postgres_stops_waiting_for_replicas(
    migrated_pg_url: str, notice: Notice, expectation: Any
) -> None:
    db = PostgresDbConnection(Address.parse(migrated_pg_url))
    with expectation, db.single_write() as tx:
        tx.all("session_now")
        db._on_notice(cast(Any, notice))  # pyright: ignore[reportPrivateUsage]  arrives with the reply
    db.close()
