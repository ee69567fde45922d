"""Writes whose answers nobody reads travel with the next statement of their transaction."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

from relet.errors import OutcomeUnknown, StoreError, StoreUnavailable
from relet.store.postgres.db_connection import statements
from tests.store.helpers import new
from tests.store.postgres.conftest import Raw
from tests.support.proxy import BACKEND, FRONTEND, PostgresProxy


@pytest.fixture
def proxy(url: str) -> Iterator[PostgresProxy]:
    with PostgresProxy(url) as made:
        yield made


@pytest.fixture
def db(open_store: Callable[..., Any], proxy: PostgresProxy, raw: Raw) -> Any:
    """Return a connection that has prepared its statements, and that fails to count the event "bad"."""
    raw.execute("alter table relet.event_count add check (event <> 'bad')")
    opened = open_store(proxy.url).db
    write(opened, "warm")
    with opened.read() as tx:
        tx.all("event_counts")
    raw.execute("delete from relet.event_count")
    proxy.forget()
    return opened


def add(tx: Any, *events: str) -> None:
    for event in events:
        tx.many("event_add", [{"event": event, "n": 1}])


def write(db: Any, *events: str, error: type[Exception] | None = None) -> None:
    with db.write() as tx:
        add(tx, *events)
        if error is not None:
            raise error


def stored(raw: Raw) -> list[object]:
    return [event for (event,) in raw.execute("select event from relet.event_count order by 1")]


def test_next_statement_carries_the_writes_and_sees_them(db: Any, proxy: PostgresProxy):
    with db.write() as tx:
        add(tx, "a", "b", "a")
        assert sorted(tx.all("event_counts")) == [("a", 2), ("b", 1)]

    assert proxy.traffic()[0] == 3, "the begin, the statements and the commit"


def test_driver_connection_sees_earlier_writes(db: Any):
    with db.write() as tx:
        add(tx, "a")
        assert stored(tx.connection) == ["a"]


def test_streamed_rows_do_not_overtake_earlier_writes(db: Any):
    counts = statements("relet")["event_counts"]
    with db.write() as tx:
        add(tx, "a")
        (result,) = tx.stream(counts, iter([counts.values({})]), 1)
        assert result.rows == [("a", 1)]


def test_rollback_sends_none_of_the_writes_that_it_discards(db: Any, proxy: PostgresProxy):
    with suppress(KeyError):
        write(db, "a", "b", error=KeyError)

    assert proxy.traffic()[0] == 2, "the begin and the rollback"


def test_writes_do_not_pile_up(db: Any, proxy: PostgresProxy):
    with db.write() as tx:
        add(tx, *["a"] * 1_000)
        assert proxy.traffic()[1] > 900


def test_failed_write_rolls_back_its_transaction(db: Any, raw: Raw):
    with pytest.raises(StoreError, match=r"violates check constraint.*Nothing was written"):
        write(db, "a", "bad", "b")
    write(db, "next")

    assert stored(raw) == ["next"]


def test_writes_of_an_abandoned_transaction_do_not_reach_the_next(db: Any, raw: Raw):
    with suppress(KeyError):
        write(db, "a", "bad", error=KeyError)
    write(db, "next")

    assert stored(raw) == ["next"]


def test_failed_savepoint_loses_only_its_own_writes(db: Any, raw: Raw):
    with db.long_transaction() as tx:
        add(tx, "before")
        with pytest.raises(StoreError):
            write(db, "a", "bad")
        with suppress(KeyError):
            write(db, "b", error=KeyError)
        add(tx, "later")

    assert stored(raw) == ["before", "later"]


@pytest.mark.parametrize("action", ["cut", "fail"])
@pytest.mark.parametrize("direction", [FRONTEND, BACKEND])
def test_connection_lost_during_the_last_writes_has_saved_nothing(
    db: Any, raw: Raw, proxy: PostgresProxy, direction: Any, action: Any
):
    proxy.trap(direction, 2, containing=b"event_add" if direction == FRONTEND else b"INSERT", action=action)

    with pytest.raises(StoreUnavailable, match="Nothing was written"):
        write(db, "a", "b")
    write(db, "next")

    assert stored(raw) == ["next"]


def test_lost_reply_to_the_commit_is_an_unknown_outcome(db: Any, raw: Raw, proxy: PostgresProxy):
    proxy.trap(BACKEND, kind=b"C", containing=b"COMMIT")

    with pytest.raises(OutcomeUnknown):
        write(db, "a", "b")

    assert stored(raw) == ["a", "b"]


def test_interrupt_during_a_pipeline_is_not_taken_for_a_lost_connection(db: Any, raw: Raw):
    def interrupt() -> None:
        raise KeyboardInterrupt

    db.wire.meanwhile = interrupt
    with pytest.raises(KeyboardInterrupt):
        write(db, "a", "b")
    write(db, "next")

    assert stored(raw) == ["next"]


@pytest.mark.parametrize("direction", [FRONTEND, BACKEND])
def test_audit_entry_is_written_once_despite_a_lost_connection(
    open_store: Callable[..., Any], proxy: PostgresProxy, direction: Any
):
    store = open_store(proxy.url)
    entry = new().id
    for call in (
        lambda: store.begin_audit(entry, "ann", "admin", "api", "x", "y", "{}", ""),
        lambda: store.end_audit(entry, "done", 1, None, None),
    ):
        trap = proxy.trap(direction, kind=b"B" if direction == FRONTEND else b"C")
        call()
        assert trap.sprung.is_set()

    assert [row.outcome for row in store.audits()] == ["done"]


def test_resolving_dependencies_leaves_an_applications_transaction_durable(store: Any):
    transaction = store.begin()
    transaction.connection.execute("set local synchronous_commit = on")
    store.resolve_dependencies(10)

    assert transaction.connection.execute("show synchronous_commit").fetchone() == ("on",)
    transaction.roll_back()
