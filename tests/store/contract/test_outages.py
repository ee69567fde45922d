"""Queue uptime: outages begin and end as the workers that can serve a queue stop and start."""

import sys
from types import FrameType
from typing import Any

import pytest

from relet.clock import DAY, HOUR, MINUTE, SECOND
from relet.job.stored_texts import IDLE
from relet.operations.doctor.health import health_of, uptimes
from relet.rules.monitoring.health import HealthTally, Rules
from relet.rules.monitoring.run_stats import COLUMNS
from relet.rules.monitoring.uptime import Outage
from relet.store.metrics import outages as outages_of
from relet.store.port.metrics import Downtime, PendingStats
from relet.store.port.store import Store
from relet.store.port.values import SessionStats
from tests.store.beds import Bed
from tests.store.helpers import Worker, put_new

RULES = Rules()
REFUSED = "the store could not be written to"


def check_health(store: Store) -> None:
    """Run the health check that one worker runs every few seconds."""
    store.record_depths(0)
    store.evaluate_health(RULES)


def advance_with_workers(store: Store, bed: Bed, us: int, *workers: Worker) -> None:
    """Advance the clock. Every five seconds, renew the workers' leases and run a health check."""
    for _ in range(us // (5 * SECOND)):
        bed.advance(5 * SECOND)
        for worker in workers:
            worker.renew()
        check_health(store)


def outages(store: Store, queue: str = "default") -> list[Outage]:
    """Return the queue's outages as users see them, both the recorded outages and any current one."""
    _, queues = store.insights.watched_queues(0)
    return [outage for one in queues if one.name == queue for outage in one.outages]


def down_seconds(store: Store, queue: str = "default") -> float:
    """Return the queue's downtime during the last day, in seconds."""
    (found,) = (one for one in uptimes(store).queues if one.name == queue)
    return found.day.down_seconds


@pytest.fixture
def began(store: Store, bed: Bed) -> int:
    """Queue a job, run a health check and drain the only worker. Return the time at which the outage began."""
    worker = Worker(store, "a", lease_us=DAY)
    put_new(store)
    check_health(store)
    assert outages(store) == []
    store.end_session(worker.id, "drained")
    return store.now()


@pytest.fixture
def served(store: Store, bed: Bed) -> Worker:
    """Return a worker that serves an empty queue."""
    worker = Worker(store, "a")
    put_new(store)
    check_health(store)
    worker.end(worker.take())
    advance_with_workers(store, bed, MINUTE, worker)
    assert outages(store) == []
    return worker


def test_queue_without_workers_counts_as_down_until_a_worker_for_it_starts(
    store: Store, other: Store, bed: Bed, began: int
) -> None:
    Worker(store, "b", queues=["mail"], lease_us=DAY)
    bed.advance(5 * SECOND)
    check_health(store)
    assert outages(other) == [Outage(began, None, "no worker serves this queue")]
    bed.advance(MINUTE)
    Worker(store, "a")
    bed.advance(4 * SECOND)
    assert [one.ended_at for one in outages(other)] == [began + 65 * SECOND], "even before the next health check"
    check_health(store)
    assert [one.ended_at for one in outages(other)] == [began + 65 * SECOND]


def test_missing_worker_is_reported_as_an_outage_before_any_health_check_runs(
    store: Store, bed: Bed, began: int
) -> None:
    bed.advance(3 * MINUTE)
    assert outages(store) == [Outage(began, None, "no worker was running")], "even before it is recorded"
    worker = Worker(store, "a")
    worker.end(worker.take())
    check_health(store)
    assert outages(store) == [Outage(began, began + 3 * MINUTE, "no worker was running")]


def test_queue_without_workers_counts_as_down_only_once_a_job_is_waiting(
    store: Store, bed: Bed, served: Worker
) -> None:
    served.leave()
    bed.advance(8 * HOUR)
    (now,) = uptimes(store).queues
    assert (now.served, now.down, now.because, now.day.part) == (False, False, IDLE, 1.0)
    waits_since = store.now()
    put_new(store)
    bed.advance(MINUTE)
    assert outages(store) == [Outage(waits_since, None, "no worker was running")]
    worker = Worker(store, "b")
    worker.end(worker.take())
    advance_with_workers(store, bed, MINUTE, worker)
    assert outages(store) == [Outage(waits_since, waits_since + MINUTE, "no worker was running")]


def test_outage_starts_when_a_job_becomes_due_and_no_worker_is_running(store: Store, bed: Bed, served: Worker) -> None:
    due_at = store.now() + HOUR
    put_new(store, run_at=due_at)
    served.leave()
    bed.advance(HOUR + MINUTE)
    assert outages(store) == [Outage(due_at, None, "no worker was running")]


@pytest.mark.slow
def test_starting_workers_only_on_demand_does_not_count_as_downtime(store: Store, bed: Bed, served: Worker) -> None:
    served.leave()
    for n in range(3):
        bed.advance(HOUR)
        put_new(store)
        bed.advance(2 * SECOND)
        worker = Worker(store, f"scaled-{n}")
        worker.end(worker.take())
        advance_with_workers(store, bed, MINUTE, worker)
        worker.leave()
    assert (down_seconds(store), [one.because for one in outages(store)]) == (0, [IDLE])


@pytest.mark.slow
def test_downtime_after_a_worker_is_killed_counts_from_the_last_health_check(
    store: Store, bed: Bed, served: Worker
) -> None:
    killed_at = store.now()
    bed.advance(MINUTE)
    worker = Worker(store, "b")
    advance_with_workers(store, bed, 2 * MINUTE, worker)
    assert outages(store) == [Outage(killed_at, killed_at + MINUTE, "no worker was running")], (
        "its lease was still good"
    )


@pytest.mark.slow
def test_downtime_of_a_queue_begins_at_the_last_heartbeat_of_its_dead_worker(
    store: Store, bed: Bed, served: Worker
) -> None:
    """A worker of another queue is still alive."""
    others = Worker(store, "others", queues=["mail"])
    heard_at = store.now()
    advance_with_workers(store, bed, 3 * MINUTE, others)
    store.reclaim_expired()
    assert [(one.began_at, one.ended_at) for one in outages(store)] == [(heard_at, None)]


def test_replacing_a_worker_quickly_is_not_recorded_as_an_outage(store: Store, bed: Bed, served: Worker) -> None:
    put_new(store)
    served.leave()
    bed.advance(10 * SECOND)
    advance_with_workers(store, bed, MINUTE, Worker(store, "b"))
    assert outages(store) == []


def test_reconnected_worker_can_correct_the_recorded_cause_of_an_outage(store: Store, bed: Bed, served: Worker) -> None:
    blocked_at = store.now() + SECOND
    bed.advance(3 * MINUTE)
    (seen,) = outages(store)
    assert "none can write to the store" in seen.because, "only the worker knows the real cause"
    Worker(store, "a", former=served.id)
    (seen,) = outages(store)
    assert seen.because == "no worker was running"
    bed.advance(SECOND)
    store.record_downtime("a", [Downtime(store.now() - blocked_at, SECOND, REFUSED)])
    check_health(store)
    assert outages(store) == [Outage(blocked_at, blocked_at + 179 * SECOND, REFUSED)]


@pytest.mark.slow
def test_database_outage_is_recorded_once_even_if_several_workers_report_it(
    store: Store, bed: Bed, served: Worker
) -> None:
    second = Worker(store, "b")
    mail = Worker(store, "c", queues=["mail"])
    put_new(store, queue="mail")
    advance_with_workers(store, bed, MINUTE, served, second, mail)
    blocked_at = store.now()
    bed.advance(10 * SECOND)
    for name in "abc":
        store.record_downtime(name, [Downtime(10 * SECOND, 0, REFUSED)])
        check_health(store)
    advance_with_workers(store, bed, MINUTE, served, second, mail)
    for queue in ("default", "mail"):
        assert outages(store, queue) == [Outage(blocked_at, blocked_at + 10 * SECOND, REFUSED)]


def test_late_lease_renewal_is_not_recorded_as_an_outage(store: Store, bed: Bed, served: Worker) -> None:
    bed.advance(2 * MINUTE)
    served.renew()
    check_health(store)
    assert outages(store) == []


def test_frozen_worker_causes_no_outage_while_another_worker_serves_its_queue(
    store: Store, bed: Bed, served: Worker
) -> None:
    mail = Worker(store, "c", queues=["mail", "default"])
    put_new(store, queue="mail")
    late = Worker(store, "d", queues=["late"])
    put_new(store, queue="late")
    advance_with_workers(store, bed, MINUTE, served, mail, late)
    stood_at = store.now()
    advance_with_workers(store, bed, MINUTE, served, mail)
    store.record_downtime("d", [Downtime(MINUTE, 0, "d did not run")])
    store.record_downtime("a", [Downtime(MINUTE, 0, "a did not run")])
    assert outages(store, "late") == [Outage(stood_at, stood_at + MINUTE, "d did not run")]
    assert (outages(store), outages(store, "mail")) == ([], [])


@pytest.mark.parametrize("us", [HOUR, -HOUR, 10 * DAY])
def test_clock_jump_causes_no_outage(store: Store, bed: Bed, served: Worker, us: int) -> None:
    bed.jump(us)
    assert health_of(store, RULES).healthy
    assert outages(store) == []
    advance_with_workers(store, bed, MINUTE, served)
    assert outages(store) == []


@pytest.mark.slow
@pytest.mark.parametrize("us", [HOUR, -HOUR])
def test_clock_jump_does_not_change_outage_duration(store: Store, bed: Bed, served: Worker, us: int) -> None:
    put_new(store)
    served.leave()
    mail = Worker(store, "mail", queues=["mail"])
    advance_with_workers(store, bed, MINUTE, mail)
    bed.jump(us)
    assert down_seconds(store) == 60
    advance_with_workers(store, bed, MINUTE, mail)
    assert down_seconds(store) == 120
    advance_with_workers(store, bed, MINUTE, mail, Worker(store, "b"))
    assert down_seconds(store) == 120


def test_queue_with_only_a_standby_worker_counts_as_down(store: Store, bed: Bed, began: int) -> None:
    Worker(store, "standby", seat="s")
    check_health(store)
    (outage,) = outages(store)
    assert outage.because == "no worker serves this queue"


def test_failing_jobs_do_not_count_as_queue_downtime(store: Store, bed: Bed, began: int) -> None:
    Worker(store, "ill")
    store.evaluate_worker_health("ill", HealthTally(0, 9), RULES)
    check_health(store)
    assert outages(store) == []


def test_outage_begins_at_the_time_a_hung_worker_last_asked_for_jobs(store: Store, bed: Bed, began: int) -> None:
    hung = Worker(store, "hung", lease_us=MINUTE)
    for _ in range(13):
        bed.advance(10 * SECOND)
        hung.renew(SessionStats(turned_at=began))
        check_health(store)
    assert outages(store) == [Outage(began, None, "worker hung is running but not claiming jobs")]
    hung.renew(SessionStats(turned_at=store.now()))
    check_health(store)
    assert outages(store)[0].ended_at == began + 130 * SECOND


def test_queue_pause_with_a_stated_reason_is_listed_but_does_not_count_as_downtime(
    store: Store, bed: Bed, served: Worker
) -> None:
    paused_at = store.now()
    store.pause_queue("default", "ann", "the provider moves", None)
    put_new(store)
    advance_with_workers(store, bed, MINUTE, served)
    assert outages(store) == [Outage(paused_at, None, "it is paused by ann: the provider moves")]
    (now,) = uptimes(store).queues
    assert (now.served, now.down, now.day.part, now.day.paused_seconds) == (False, False, 1.0, 60)
    store.resume_queue("default")
    advance_with_workers(store, bed, MINUTE, served)
    (now,) = uptimes(store).queues
    assert (now.served, now.day.part, now.day.paused_seconds) == (True, 1.0, 65)


def test_queue_pause_without_a_stated_reason_counts_as_downtime(store: Store, bed: Bed, served: Worker) -> None:
    paused_at = store.now()
    store.pause_queue("default", "ann", "", None)
    put_new(store)
    advance_with_workers(store, bed, MINUTE, served)
    assert outages(store) == [Outage(paused_at, None, "it is paused by ann, who did not say why, nor until when")]
    (now,) = uptimes(store).queues
    assert (now.served, now.down, now.day.down_seconds, now.day.paused_seconds) == (False, True, 60, 0)
    store.resume_queue("default")
    advance_with_workers(store, bed, MINUTE, served)
    (now,) = uptimes(store).queues
    assert (now.served, now.day.down_seconds) == (True, 65)


def test_pausing_a_queue_does_not_end_its_outage(store: Store, bed: Bed, began: int) -> None:
    mail = Worker(store, "mail", queues=["mail"])
    advance_with_workers(store, bed, MINUTE, mail)
    store.pause_queue("default", "ann", "nobody is there", None)
    advance_with_workers(store, bed, MINUTE, mail)
    assert down_seconds(store) == 120


def test_queue_counts_as_down_if_its_only_worker_knows_none_of_its_tasks(store: Store, bed: Bed, began: int) -> None:
    store.add_run_stats(PendingStats({("default", "t"): [1] * len(COLUMNS)}, {}))
    Worker(store, "other", tasks=["theirs"], queues=["*"])
    check_health(store)
    assert len(outages(store)) == 1


def test_uptime_is_no_longer_tracked_for_a_queue_that_has_been_unused_for_a_month(
    store: Store, bed: Bed, served: Worker
) -> None:
    served.leave()
    check_health(store)
    bed.advance(31 * DAY)
    check_health(store)
    assert store.insights.watched_queues(0)[1] == []


def test_prune_deletes_old_outages_without_changing_uptime(store: Store, bed: Bed, began: int) -> None:
    bed.advance(MINUTE)
    worker = Worker(store, "b", lease_us=1000 * DAY)
    worker.end(worker.take())
    check_health(store)
    bed.advance(20 * DAY)
    check_health(store)
    before = uptimes(store).queues
    store.prune(DAY, DAY, 10)
    assert uptimes(store).queues == before
    assert before[0].month.down_seconds == 60
    bed.advance(500 * DAY)
    check_health(store)
    store.prune(DAY, DAY, 10)
    assert outages(store) == []


def test_uptime_report_and_health_report_show_the_same_uptime_for_the_same_period(store: Store, bed: Bed) -> None:
    assert uptimes(store).together is None
    worker = Worker(store, "a", lease_us=2 * DAY)
    bed.advance(DAY)
    looked_at = store.now()
    put_new(store)
    check_health(store)
    advance_with_workers(store, bed, 2 * MINUTE, worker)
    found, health = uptimes(store), health_of(store, RULES)
    assert found.together is not None
    assert found.together.day == found.queues[0].day
    assert (health.uptime_day, health.uptime_month, health.uptime_since) == (1.0, 1.0, found.together.day.since)
    assert found.together.day.since is not None
    assert found.together.day.since.timestamp() == looked_at / SECOND


def test_outage_detection_scales_linearly_with_queue_count(store: Store) -> None:
    Worker(store, "a", tasks=("t",), lease_us=DAY)

    def steps(queues: int) -> int:
        """Count the executed lines of the outage detection code. Each iteration of a comprehension counts as a line."""
        store.add_run_stats(PendingStats({(f"q{n}", "t"): [1] * len(COLUMNS) for n in range(queues)}, {}))
        store.evaluate_health(RULES)
        count = 0

        def trace(frame: FrameType, _event: str, _arg: object) -> Any:
            nonlocal count
            ours = frame.f_code.co_filename == outages_of.__file__
            count += ours
            return trace if ours else None

        before = sys.gettrace()
        sys.settrace(trace)
        try:
            store.evaluate_health(RULES)
        finally:
            sys.settrace(before)
        return count

    few = steps(20)
    assert steps(200) < 15 * few
