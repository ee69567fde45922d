"""Test that PostgreSQL transactions lock step rows in a consistent order, which prevents deadlocks.

A transaction that is blocked on the first row must not already hold the second.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from msgspec.structs import replace

from relet import App, Flow
from relet.job.steps import StepKind, StepRow, StepState
from relet.store.port.flows import StepRecord, WriteMode
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobUpdates, Lane, SessionInfo
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("bed", ["postgres"], indirect=True)

WAITS = "select 1 from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
ME = b"m" * 16


def unlocked_while_blocked(bed: Bed, first: str, operation: Callable[[], object]) -> list[str]:
    """Return the names of the step rows that are unlocked while `operation` is blocked on the row `first`."""
    with ThreadPoolExecutor(1) as pool, psycopg.connect(bed.url) as other:
        other.execute("select 1 from relet.step where name = %s for update", [first])
        done = pool.submit(operation)
        until(lambda: done.done() or bed.rows(WAITS))
        free = bed.rows("select name from relet.step for update skip locked")
        other.rollback()
        done.result()
    return [name for (name,) in free]


def claimed(app: App, store: Store) -> bytes:
    @app.task(name="any")
    def any_flow(flow: Flow) -> None: ...

    any_flow.enqueue()
    store.open_session(SessionInfo(ME, "w", "test", 1, (), ("any",), ()), 10**9)
    return store.turn(ME, (), JobUpdates(), ClaimRequest(1, (Lane(*store.ranks(())[0]),), ("any",))).claims[0].job_id


@pytest.mark.usefixtures("t")
@pytest.mark.parametrize("kind", [StepKind.WAIT, StepKind.RUN])
def test_saving_steps_locks_their_database_rows_in_a_fixed_order_to_avoid_deadlocks(app: App, bed: Bed, kind: StepKind):
    job_id, first, second = claimed(app, store := bed.open()), *("ab" if kind is StepKind.WAIT else "ba")
    rows = [StepRow(job_id, 1, name, "", 1, kind) for name in (second, first)]
    if kind is StepKind.RUN:
        rows = [replace(row, child_id=bytes([9 - n]) * 16) for n, row in enumerate(rows)]
        records = [StepRecord(1, row, WriteMode.BLAME) for row in rows]
    else:  # One of the two waits has timed out.
        records = [StepRecord(1, replace(rows[0], state=StepState.DONE)), StepRecord(1, rows[1])]
    store.record_steps(ME, [StepRecord(1, row, first=True) for row in rows])
    assert unlocked_while_blocked(bed, first, lambda: store.record_steps(ME, records)) == [second]


@pytest.mark.slow
def test_delivering_several_events_locks_the_waiting_flows_in_a_fixed_order_to_avoid_deadlocks(
    app: App, t: Harness, bed: Bed
):
    @app.task
    def waits(flow: Flow, event: str) -> None:
        flow.wait_for(event)

    jobs = [waits.enqueue(event) for event in "ab"]
    t.run_until_idle()
    with app.transaction():
        assert [app.emit(event) for event in "ba"] == [1, 1]
    assert unlocked_while_blocked(bed, "a", lambda: bed.open().deliver(10)) == ["b"]
    t.run_until_idle()
    assert [job.state for job in jobs] == ["succeeded"] * 2
