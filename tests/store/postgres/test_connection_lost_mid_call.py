"""An API call runs many statements.

If the connection is lost at any of them, the call continues on a new connection.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from relet import App
from relet.clock import SECOND
from relet.errors import JobCancelled, NotFound, StoreUnavailable
from relet.store.postgres.open import open_postgres
from tests.operations.shop import charges, make_shop, states
from tests.support.proxy import FRONTEND, PostgresProxy


def backfill(app: App) -> object:
    now = datetime.now(UTC)
    return app.schedules.upsert_by_name("s", "charge", {"customer": "ann"}, every="1h").backfill(
        now - timedelta(hours=2), now, dry_run=True
    )


def note(app: App) -> None:
    with pytest.raises(NotFound):
        app.dead.note("0123456789ab", "known")


def resume(app: App) -> None:
    charges(app, "ann")
    app.customers.hold("ann")
    app.customers.resume("ann")


CALLS: dict[str, tuple[bytes, Callable[[App], object]]] = {
    "costs": (b"session_now", lambda app: app.costs.total()),
    "recover": (b"reclaim_candidates", lambda app: app.recover()),
    "note": (b"cause_failures", note),
    "resume": (b"hold_jobs", resume),
    "backfill": (b"firing_between", backfill),
}
"""Each entry has the statement at which the connection is cut, and an API call that runs that statement."""


@pytest.fixture
def proxy(url: str) -> Iterator[PostgresProxy]:
    with PostgresProxy(url) as between:
        yield between


@pytest.fixture
def app(proxy: PostgresProxy, monkeypatch: pytest.MonkeyPatch) -> Iterator[App]:
    monkeypatch.setattr("relet.operations.bulk_actions.FOREGROUND_TIME_US", 100 * SECOND)
    monkeypatch.setattr("relet.store.db.contention.SLOW_ATTEMPT_US", 100 * SECOND)
    with make_shop(proxy.url) as made:
        made.open()
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("name", CALLS)
def test_api_call_survives_connection_loss(app: App, proxy: PostgresProxy, name: str):
    statement, call = CALLS[name]
    trap = proxy.trap(FRONTEND, containing=statement)

    call(app)

    assert trap.sprung.is_set()


def test_connection_loss_while_opening_store_is_retried(proxy: PostgresProxy):
    trap = proxy.trap(FRONTEND, containing=b"schema_version")

    open_postgres(proxy.url).close()

    assert trap.sprung.is_set()


@pytest.mark.slow
def test_bulk_cancel_and_its_undo_survive_a_dropped_connection(app: App, proxy: PostgresProxy):
    charges(app, "ann", 3)
    doing = proxy.trap(FRONTEND, containing=b"bulk_fence")
    action = app.bulk.start("cancel", customer="ann")
    undoing = proxy.trap(FRONTEND, containing=b"bulk_item_put")
    undone = app.bulk.undo(action.id)

    assert doing.sprung.is_set()
    assert undoing.sprung.is_set()
    assert (action.done, undone.undone) == (3, 3)
    assert states(app, "ann") == ["cancelled"] * 3 + ["ready"] * 3


def test_error_says_that_a_bulk_action_continues_despite_the_lost_connection(app: App, proxy: PostgresProxy):
    charges(app, "ann")
    for _ in range(2):
        proxy.trap(FRONTEND, containing=b"bulk_fence")

    with pytest.raises(StoreUnavailable, match="is stored, and workers will continue it") as raised:
        app.bulk.start("cancel", customer="ann")

    assert str(app.bulk.list()[0].id) in str(raised.value)


@pytest.mark.parametrize("caught", [False, True])
def test_transaction_writes_nothing_if_its_connection_is_lost_before_commit(
    app: App, proxy: PostgresProxy, caught: bool
):
    def block() -> None:
        with app.transaction() as db:
            charges(app, "ann")
            proxy.cut()
            if caught:
                with suppress(psycopg.OperationalError):
                    db.execute("select 1")

    with pytest.raises(StoreUnavailable, match="repeat all of it"):
        block()

    assert states(app, "ann") == []


@pytest.mark.slow
@pytest.mark.parametrize("awaited", [False, True])
def test_waiting_for_a_result_survives_a_database_outage(
    app: App, proxy: PostgresProxy, monkeypatch: pytest.MonkeyPatch, awaited: bool
):
    monkeypatch.setattr("relet.store.connections.connectivity.ReconnectWindow.left_us", lambda _: 0)
    job = app.enqueue_by_name("charge", {"customer": "ann"})
    real_poll = type(job)._poll

    def back() -> None:
        proxy.restore()
        job.cancel()

    before_each_poll = iter([proxy.forget, proxy.refuse, proxy.cut, back])
    monkeypatch.setattr(type(job), "_poll", lambda self: next(before_each_poll)() or real_poll(self))

    with pytest.raises(JobCancelled):
        asyncio.run(job.aresult(60)) if awaited else job.result(60)
