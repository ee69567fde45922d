"""Test the autoscaling estimate of how many workers the jobs in the store need."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from relet import App
from relet.clock import ManualClock
from relet.operations.demand import WITHIN_US, DemandSnapshot, Load
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobUpdates, Lane, SessionInfo
from tests.support.sqlite import put_database
from tests.support.units import MS, SECOND


@pytest.fixture
def app(tmp_path: Path) -> Iterator[App]:
    put_database(tmp_path / "jobs.db")
    app = App(f"sqlite:///{tmp_path}/jobs.db", clock=ManualClock())

    @app.task(queue="mail")
    def send(number: int) -> None: ...

    @app.task(queue="ai")
    def think(number: int) -> None: ...

    with app:
        for number in range(25):
            send.enqueue(number)
        for number in range(7):
            think.enqueue(number)
        yield app


@pytest.fixture
def store(app: App) -> Iterator[Store]:
    with closing(app.open_store()) as store:
        yield store


def test_number_of_workers_needed_is_calculated_for_each_queue(store: Store) -> None:
    snapshot = DemandSnapshot.of(store)
    assert snapshot.hint("mail").wanted == 3
    assert snapshot.hint("ai").wanted == 1
    assert snapshot.hint(slots=4).wanted == 8
    assert snapshot.hint("unknown").wanted == 0
    assert list(snapshot.hints()) == [snapshot.hint("ai"), snapshot.hint("mail")]


@pytest.mark.slow
def test_autoscaling_accounts_for_other_workers_that_serve_the_same_queue(store: Store) -> None:
    """The workers outside the group may run on other hosts."""
    for number, queues in enumerate([("mail",), ("mail", "*"), (), ("ai",)]):
        store.open_session(SessionInfo(bytes([number]) * 16, f"w-{number}", "here", 1, queues, ()), 3600 * SECOND)
    snapshot = DemandSnapshot.of(store)
    # A third of the 25 jobs, because three workers serve the queue.
    assert snapshot.group_size(["mail"], slots=1, workers=1, within_us=WITHIN_US) == 9
    assert snapshot.group_size(["mail"], slots=1, workers=3, within_us=WITHIN_US) == 25
    # A third of the 7 jobs, because three workers serve the queue.
    assert snapshot.group_size(["ai"], slots=1, workers=1, within_us=WITHIN_US) == 3
    assert snapshot.group_size([], slots=1, workers=4, within_us=WITHIN_US) == 32


def test_jobs_held_back_by_a_queue_pause_or_limit_do_not_increase_the_number_of_workers_needed(
    app: App, store: Store
) -> None:
    app.queues["mail"].pause("the provider moves")
    app.queues["ai"].limit(concurrency=2)
    assert DemandSnapshot.of(store).hint("mail").wanted == 0
    assert DemandSnapshot.of(store).hint("ai").ready == 2


def test_autoscaling_estimate_includes_the_age_of_the_oldest_ready_job(app: App, store: Store) -> None:
    clock = app.clock
    assert isinstance(clock, ManualClock)
    clock.advance(40 * SECOND)
    assert DemandSnapshot.of(store).hint("ai").oldest_seconds == 40


def test_autoscaling_asks_for_enough_workers_to_clear_the_backlog_within_the_target_time() -> None:
    hour_of_work = Load(ready=3600, running=10, run_us=SECOND, oldest_us=0)
    assert (
        hour_of_work.processes(slots=10, current=1, within_us=60 * SECOND) == 7
    )  # 60 slots for the backlog, plus 10 for the running jobs.


def test_autoscaling_adds_no_worker_for_short_jobs_that_have_waited_only_briefly() -> None:
    assert Load(ready=100, running=10, run_us=MS, oldest_us=2 * MS).processes(slots=10, current=1) == 1


def test_autoscaling_adds_a_worker_when_a_job_has_waited_long_even_if_jobs_are_short() -> None:
    assert Load(ready=1, running=10, run_us=MS, oldest_us=31 * SECOND).processes(slots=10, current=1) == 2


def test_autoscaling_does_not_request_more_workers_than_the_jobs_can_use() -> None:
    assert Load(ready=15, running=5, run_us=600 * SECOND, oldest_us=600 * SECOND).processes(slots=10, current=1) == 2


def test_autoscaling_requests_capacity_for_all_jobs_when_no_waiting_time_is_allowed() -> None:
    assert Load(ready=25, running=5, run_us=MS, oldest_us=0).processes(slots=10, current=1, within_us=0) == 3


def test_autoscaling_asks_for_no_workers_when_there_are_no_jobs() -> None:
    assert Load(0, 0, SECOND, 0).processes(10, current=1) == 0


def test_jobs_that_share_slots_ask_for_no_further_workers(app: App, store: Store) -> None:
    store.open_session(SessionInfo(b"s" * 16, "w", "here", 1, ("mail",), (), slots=2), 3600 * SECOND)
    request = ClaimRequest(25, (Lane("mail", -1),), tuple(app.tasks))
    assert len(store.turn(b"s" * 16, (), JobUpdates(), request).claims) == 25
    assert DemandSnapshot.of(store).hint("mail").wanted == 1
