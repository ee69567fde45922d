"""Test the statistics that a worker collects about its runs, and when it writes them."""

from random import Random
from typing import Any

import apsw
import pytest

from relet.clock import ManualClock
from relet.errors import OutcomeUnknown, StoreUnavailable
from relet.job.outcome import Ended, Outcome
from relet.job.settlement import Policy, Settle, SettleAnswer, settle
from relet.maintain.metrics import WriteMetrics
from relet.rules.monitoring.health import HealthTally, Rules
from relet.rules.monitoring.run_stats import (
    BOUNDS_US,
    EXCUSED_INDEX,
    RUN,
    RUN_US,
    WAIT,
    WAIT_US,
    RunCounters,
    RunResult,
    bucket,
)
from relet.runtime.events import Emitter, silent
from relet.store.open import open_store
from relet.store.port.isolation import Isolation
from relet.store.port.metrics import PendingStats
from relet.store.port.values import SessionInfo
from relet.work.runs.stats import WorkerRunStats
from tests.support.units import MS, SECOND
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks
from tests.work.conftest import Sandbox
from tests.work.factories import claim

KEY = ("default", "t")


def ended(
    n: int, how: Ended = Ended.SUCCESS, *, queue: str = "default", took_us: int = 40 * MS, waited_us: int = 2 * MS
) -> Settle:
    """Return the settle of a run that took `took_us`, after its job had been ready for `waited_us`."""
    return settle(claim(n), Outcome(how), Policy(), Random(1), (queue, "t", waited_us, took_us))


def measure(stats: WorkerRunStats, clock: ManualClock | None = None, emit: Emitter = silent) -> WriteMetrics:
    return WriteMetrics(stats, "w-1", Rules(), clock or ManualClock(), emit)


def counters(stats: WorkerRunStats, key: tuple[str, str] = KEY) -> RunCounters:
    return RunCounters(tuple(stats.unwritten().rows[key]))


def test_job_is_counted_in_the_statistics_when_the_store_accepts_its_result() -> None:
    stats = WorkerRunStats()
    stats.settled([ended(1)], [SettleAnswer.ACCEPTED])
    found = counters(stats)
    assert found.of(RunResult.SUCCEEDED) == 1
    assert (found.counts[RUN_US], found.counts[RUN + bucket(40 * MS)]) == (40 * MS, 1)
    assert (found.counts[WAIT_US], found.counts[WAIT + bucket(2 * MS)]) == (2 * MS, 1)


@pytest.mark.parametrize("answer", [SettleAnswer.FENCED, SettleAnswer.EXPIRED])
def test_job_is_not_counted_in_the_statistics_when_the_store_rejects_its_result(answer: SettleAnswer) -> None:
    stats = WorkerRunStats()
    stats.settled([ended(1)], [answer])
    assert not stats.unwritten()


def test_job_is_counted_once_when_its_result_is_sent_twice() -> None:
    stats = WorkerRunStats()
    stats.settled([ended(1)], [SettleAnswer.REPLAYED])
    assert counters(stats).processed == 1


def test_job_that_never_started_records_no_duration_in_the_statistics() -> None:
    stats = WorkerRunStats()
    stats.settled([ended(1, Ended.CANCEL, took_us=-1)], [SettleAnswer.ACCEPTED])
    found = counters(stats)
    assert found.of(RunResult.CANCELLED) == 1
    assert (found.run.count, found.wait.count) == (0, 0)


def test_unknown_queue_wait_time_is_left_out_of_the_statistics() -> None:
    stats = WorkerRunStats()
    stats.settled([ended(1, waited_us=-1)], [SettleAnswer.ACCEPTED])
    assert (counters(stats).run.count, counters(stats).wait.count) == (1, 0)


def test_job_that_is_requeued_without_running_is_not_counted_in_the_statistics() -> None:
    stats = WorkerRunStats()
    back = settle(claim(1), Outcome(Ended.RELEASE), Policy(), Random(1))
    stats.settled([back], [SettleAnswer.ACCEPTED])
    assert not stats.unwritten()


def test_results_saved_in_one_batch_give_the_same_statistics_as_results_saved_one_by_one() -> None:
    rng, together, alone = Random(4), WorkerRunStats(), WorkerRunStats()
    settles = [
        ended(
            n,
            rng.choice((Ended.SUCCESS, Ended.SUCCESS, Ended.SUCCESS, Ended.FAILURE, Ended.SNOOZE)),
            queue="mail" if n > 200 else "default",
            took_us=rng.choice((*BOUNDS_US, rng.randrange(10**10), -1)),
            waited_us=rng.choice((*BOUNDS_US, rng.randrange(10**10), -1)),
        )
        for n in range(400)
    ]
    together.settled(settles, [SettleAnswer.ACCEPTED] * 400)
    for one in settles:
        alone.settled([one], [SettleAnswer.ACCEPTED])
    assert together.unwritten() == alone.unwritten()
    assert {queue for queue, _ in together.unwritten().rows} == {"default", "mail"}


def test_written_statistics_are_not_reported_again() -> None:
    stats = WorkerRunStats()
    stats.settled([ended(1)], [SettleAnswer.ACCEPTED])
    stats("job.fenced", job="x")
    first = stats.unwritten()
    stats.mark_written(first)
    assert not stats.unwritten()
    stats.settled([ended(2, queue="mail")], [SettleAnswer.ACCEPTED])
    stats("job.fenced", job="y")
    second = stats.unwritten()
    assert [*second.rows] == [("mail", "t")]
    assert second.events == {"job.fenced": 1}
    assert stats.totals() == (2, 0)


def test_totals_count_successes_and_failures_separately() -> None:
    stats = WorkerRunStats()
    kinds = (Ended.SUCCESS, Ended.FAILURE, Ended.REJECT, Ended.SNOOZE)
    stats.settled([ended(n, how) for n, how in enumerate(kinds)], [SettleAnswer.ACCEPTED] * 4)
    assert stats.totals() == (1, 1), "what the task itself rejects is no failure of the worker"


@pytest.mark.parametrize("how", [Ended.REJECT, Ended.RETRY_LATER])
def test_deliberate_failures_are_not_counted_as_unexpected_errors(how: Ended) -> None:
    """Reject and RetryLater still count as errors."""
    stats = WorkerRunStats()
    stats.settled([ended(1, how), ended(2, Ended.FAILURE)], [SettleAnswer.ACCEPTED] * 2)
    assert (counters(stats).errors, counters(stats).counts[EXCUSED_INDEX]) == (2, 1)


class FailingStore:
    """A fake store that raises the given error when statistics are written."""

    isolation = Isolation()

    def __init__(self, error: Exception) -> None:
        self._error = error

    def add_run_stats(self, news: PendingStats) -> None:
        raise self._error


@pytest.mark.parametrize(("error", "again"), [(StoreUnavailable("away"), True), (OutcomeUnknown("who knows"), False)])
def test_statistics_are_resent_only_if_the_earlier_write_definitely_failed(error: Exception, again: bool) -> None:
    stats = WorkerRunStats()
    stats("job.fenced")
    store: object = FailingStore(error)
    with pytest.raises(type(error)):
        measure(stats).run(store)  # type: ignore[arg-type]  # all that it asks before it fails
    assert bool(stats.unwritten()) is again


def test_health_changes_of_worker_and_queue_emit_events() -> None:
    clock, reported = ManualClock(), list[tuple[str, str]]()

    def emit(event: str, /, **fields: Any) -> None:
        if event.startswith("health."):
            reported.append((event.removeprefix("health."), fields["who"]))

    store = open_store("sqlite:///:memory:", clock)
    store.open_session(SessionInfo(b"s" * 16, "w-1", "here", 1, (), ()), 3600 * SECOND)
    stats = WorkerRunStats()
    task = measure(stats, clock, emit)
    stats.settled([ended(n, Ended.FAILURE) for n in range(9)], [SettleAnswer.ACCEPTED] * 9)
    clock.advance(5 * SECOND)
    task.run(store)
    task.run(store)
    assert reported == [("lost", "queue default"), ("lost", "all together"), ("lost", "worker w-1")]
    clock.advance(400 * SECOND)
    task.run(store)
    assert reported[3:] == [("back", "queue default"), ("back", "worker w-1")]
    clock.advance(5 * SECOND)
    task.run(store)
    assert reported[5:] == [("back", "all together")]
    store.close()


def test_new_worker_does_not_inherit_health_of_old_worker_with_same_name() -> None:
    store = open_store("sqlite:///:memory:", ManualClock())
    store.evaluate_worker_health("w-1", HealthTally(0, 9), Rules())
    store.open_session(SessionInfo(b"s" * 16, "w-1", "here", 1, (), ()), 3600 * SECOND)
    measure(WorkerRunStats()).run(store)
    (worker,) = store.insights.health_report(Rules()).workers
    assert worker.health.standing.healthy
    store.close()


def test_worker_writes_run_statistics_to_store(any_sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("relet.work.worker.FLUSH_US", 600 * SECOND)  # The statistics get a tenth of this time.
    jobs = [tasks.add.enqueue(1, 2) for _ in range(5)]
    bad = tasks.raise_plainly.enqueue("value")
    worker = any_sandbox.worker()
    for job in (*jobs, bad):
        any_sandbox.ended(job)
    worker.drain()
    assert worker.wait(WAIT_SECONDS)
    found = {row.task: row.figure for row in any_sandbox.store.insights.run_stats_totals()}
    assert found[tasks.add.name].of(RunResult.SUCCEEDED) == 5
    assert found[tasks.add.name].run.count == found[tasks.add.name].wait.count == 5
    assert found[tasks.raise_plainly.name].of(RunResult.DEAD) == 1
    events = any_sandbox.store.insights.event_counts()
    assert events["job.claimed"] >= 6
    assert events["session.opened"] == 1
    (depth, *_) = any_sandbox.store.insights.depths(0)
    assert depth.queue == "default"


def effects(sandbox: Sandbox) -> None:
    connection = apsw.Connection(sandbox.url.removeprefix("sqlite:///"))
    connection.execute("create table effect (n integer)")  # pyright: ignore[reportUnknownMemberType]  apsw says so
    connection.close()


def test_job_that_commits_its_own_transaction_is_counted_in_the_statistics(sandbox: Sandbox) -> None:
    effects(sandbox)
    worker = sandbox.worker()
    sandbox.ended(tasks.effect.enqueue(1))
    until(lambda: sandbox.store.insights.run_stats_totals() != [])
    (row,) = sandbox.store.insights.run_stats_totals()
    assert row.figure.of(RunResult.SUCCEEDED) == 1
    assert worker.healthy
