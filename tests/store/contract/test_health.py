"""Health is evaluated from recent statistics. Changes are recorded, and workers that have exited are removed."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from relet.clock import DAY, SECOND
from relet.job.outcome import Ended
from relet.rules.monitoring.health import HealthTally, Rules
from relet.rules.monitoring.run_stats import COLUMNS, RunResult
from relet.rules.webhooks import webhook
from relet.runtime.clock import MINUTE
from relet.store.port.metrics import ALL, PendingStats
from relet.store.port.store import Store
from relet.store.port.values import SessionStats
from tests.store.beds import Bed
from tests.store.conftest import CLUSTERS
from tests.store.helpers import Worker, decide, put_new

RULES = Rules()


def record_runs(
    store: Store, succeeded: int = 0, failed: int = 0, queue: str = "mail", task: str = "t", **others: int
) -> None:
    row = dict.fromkeys(COLUMNS, 0) | {"succeeded": succeeded, "failed": failed} | others
    store.add_run_stats(PendingStats({(queue, task): [row[column] for column in COLUMNS]}, {}))


def health(store: Store, queue: str = "mail") -> tuple[bool, str]:
    (found,) = (one for one in store.insights.health_report(RULES).queues if one.name == queue)
    return found.health.standing.healthy, found.health.standing.because


def test_queue_becomes_unhealthy_and_recovers(store: Store, bed: Bed) -> None:
    record_runs(store, 10)
    assert [one.subject for one in store.evaluate_health(RULES)] == []
    record_runs(store, 1, 6)
    changes = store.evaluate_health(RULES)
    assert [(one.subject, one.healthy) for one in changes] == [("queue:mail", False), (ALL, False)]
    assert health(store) == (False, "6 of 17 runs have failed in 5m")
    assert not store.insights.health_report(RULES).verdict.healthy
    bed.advance(30 * SECOND)
    assert store.evaluate_health(RULES) == [], "nothing has changed"
    bed.advance(6 * MINUTE)
    changes = store.evaluate_health(RULES)
    assert [(one.subject, one.healthy) for one in changes] == [("queue:mail", True), (ALL, True)]
    assert health(store) == (True, "")
    assert store.insights.health_report(RULES).verdict.healthy


def test_rejected_or_postponed_jobs_do_not_affect_queue_health(store: Store) -> None:
    record_runs(store, 1, failed=30, dead=30, excused=58)
    assert store.evaluate_health(RULES) == []
    (found,) = store.insights.health_report(RULES).queues
    assert (found.recent, found.ever.errors, found.ever.of(RunResult.DEAD)) == (HealthTally(1, 2), 60, 30)


def test_failing_webhook_receivers_do_not_affect_health(store: Store) -> None:
    record_runs(store, 0, 50, queue=webhook.QUEUE, task=webhook.TASK)
    assert store.evaluate_health(RULES) == []
    assert store.insights.health_report(RULES).verdict.healthy


def test_own_failures_in_the_queue_webhooks_are_not_hidden_by_successful_deliveries(store: Store) -> None:
    record_runs(store, 1_000, 0, queue=webhook.QUEUE, task=webhook.TASK)
    for queue in ("hooks", webhook.QUEUE):
        record_runs(store, 1, 30, queue=queue)
    store.evaluate_health(RULES)
    assert health(store, webhook.QUEUE) == health(store, "hooks")
    assert not health(store, "hooks")[0]


def test_old_errors_no_longer_make_a_queue_unhealthy(store: Store, bed: Bed) -> None:
    record_runs(store, 0, 50)
    bed.advance(6 * MINUTE)
    record_runs(store, 1)
    store.evaluate_health(RULES)
    assert health(store) == (True, "")


def test_idle_queues_are_healthy(store: Store) -> None:
    store.close_queue("idle", "ann", "")
    assert store.evaluate_health(RULES) == []
    assert health(store, "idle") == (True, "")


def test_queue_paused_without_reason_is_unhealthy_until_resumed(store: Store) -> None:
    store.pause_queue("mail", "ann", "", None)
    store.evaluate_health(RULES)
    assert not health(store)[0]
    store.pause_queue("mail", "ann", "the provider moves", None)
    store.evaluate_health(RULES)
    assert health(store)[0]
    store.pause_queue("mail", "ann", "", None)
    store.evaluate_health(RULES)
    store.resume_queue("mail")
    store.evaluate_health(RULES)
    assert health(store)[0]


def test_a_worker_with_many_failures_is_reported_as_unhealthy_until_it_exits(store: Store, other: Store) -> None:
    worker = Worker(store, "w-1")
    assert store.evaluate_worker_health("w-1", HealthTally(100, 1), RULES) is None
    change = store.evaluate_worker_health("w-1", HealthTally(10, 9), RULES)
    assert change is not None
    assert (change.subject, change.healthy) == ("worker:w-1", False)
    other.evaluate_health(RULES)
    report = other.insights.health_report(RULES)
    (found,) = report.workers
    assert (found.name, found.health.standing.healthy) == ("w-1", False)
    assert not report.verdict.healthy
    worker.leave()
    other.evaluate_health(RULES)
    report = other.insights.health_report(RULES)
    assert report.workers == ()
    assert report.verdict.healthy


def test_system_is_unhealthy_without_recent_health_check(store: Store, bed: Bed) -> None:
    assert not store.insights.health_report(RULES).verdict.healthy
    store.evaluate_health(RULES)
    assert store.insights.health_report(RULES).verdict.healthy
    bed.advance(2 * MINUTE)
    verdict = store.insights.health_report(RULES).verdict
    assert (verdict.healthy, verdict.because) == (False, "no worker is running; last seen 2m ago")


def test_health_report_suggests_possible_causes_when_health_checks_have_stopped(store: Store, bed: Bed) -> None:
    Worker(store, "w-1")
    store.evaluate_health(RULES)
    bed.advance(2 * MINUTE)
    assert "or none can write to the store; last seen 2m ago" in store.insights.health_report(RULES).verdict.because


def test_a_long_period_without_health_checks_is_recorded_as_unhealthy(store: Store, bed: Bed) -> None:
    began = store.now()
    store.evaluate_health(RULES)
    bed.advance(30 * SECOND)
    store.evaluate_health(RULES)
    bed.advance(10 * MINUTE)
    store.evaluate_health(RULES)
    changes = bed.rows("select at, healthy, because from relet.health_change where subject = '' order by at")
    assert [(at - began, healthy) for at, healthy, _ in changes] == [
        (0, True),
        (90 * SECOND, False),
        (630 * SECOND, True),
    ]
    assert changes[1][2] == "no worker was running"


def test_the_health_report_includes_the_success_and_error_counts_of_each_queue(store: Store) -> None:
    record_runs(store, 7, 2)
    (found,) = store.insights.health_report(RULES).queues
    assert (found.recent, found.ever.of(RunResult.SUCCEEDED), found.ever.errors) == (HealthTally(7, 2), 7, 2)


def test_prune_deletes_old_health_status_changes_but_keeps_the_latest(store: Store, bed: Bed) -> None:
    store.evaluate_health(RULES)
    record_runs(store, 0, 9)
    store.evaluate_health(RULES)
    bed.advance(500 * DAY)
    store.prune(DAY, DAY, 10)
    assert bed.rows("select healthy from relet.health_change where subject = '' order by at") == [(False,)]


def check_health(store: Store) -> None:
    store.record_depths(0)
    store.evaluate_health(RULES)


@pytest.fixture
def idle(store: Store, bed: Bed) -> Worker:
    """Return a worker that has been idle for a while.

    The last health check was five seconds ago, at the start of a minute.
    """
    worker = Worker(store)
    bed.advance(MINUTE - store.now() % MINUTE + MINUTE)
    worker.renew()
    check_health(store)
    bed.advance(5 * SECOND)
    return worker


@pytest.mark.usefixtures("idle")
def test_idle_system_skips_health_checks_for_up_to_a_minute(store: Store, bed: Bed) -> None:
    for _ in range(11):
        assert store.confirm_health(RULES)
        assert store.insights.health_report(RULES).looked_at == store.now()
        assert not store.record_depths(SECOND)
        bed.advance(5 * SECOND)
    assert not store.confirm_health(RULES)


def end_a_job(store: Store, bed: Bed, worker: Worker) -> None:
    put_new(store)
    worker.settle(replace(decide(worker.take(), Ended.SUCCESS), ran=("default", "t", 0, 0)))


def hang(store: Store, bed: Bed, worker: Worker) -> None:
    worker.renew(SessionStats(turned_at=store.now() - 3 * worker.lease_us))


def fail_within_the_window(store: Store, bed: Bed, worker: Worker) -> None:
    record_runs(store, 100, 1)
    bed.advance(2 * MINUTE)
    worker.renew()
    check_health(store)


def resume_a_queue(store: Store, bed: Bed, worker: Worker) -> None:
    store.pause_queue("default", "ann", "a move", None)
    check_health(store)
    store.resume_queue("default")


CHANGES: dict[str, Callable[[Store, Bed, Worker], object]] = {
    "a job is ready": lambda store, bed, worker: put_new(store),
    "a job runs": lambda store, bed, worker: (put_new(store), worker.take()),
    "a job ends": end_a_job,
    "a job is cancelled": lambda store, bed, worker: store.cancel(put_new(store), "", "ann", 0),
    "runs are counted": lambda store, bed, worker: record_runs(store, 1),
    "a failure is within the window": fail_within_the_window,
    "a queue is paused": lambda store, bed, worker: store.pause_queue("default", "ann", "", None),
    "a queue is resumed": resume_a_queue,
    "a worker becomes unhealthy": lambda store, bed, worker: store.evaluate_worker_health(
        "w", HealthTally(0, 9), RULES
    ),
    "a worker comes": lambda store, bed, worker: Worker(store, "other"),
    "a worker is asked to go": lambda store, bed, worker: store.request_worker_exit(worker.id, "drain"),
    "a worker goes": lambda store, bed, worker: worker.leave(),
    "a lease lapses": lambda store, bed, worker: (store.renew(worker.id, SECOND, SessionStats()), bed.advance(SECOND)),
    "a worker hangs": hang,
    "no health check runs": lambda store, bed, worker: bed.advance(3 * SECOND),
    "the clock is set": lambda store, bed, worker: bed.jump(-2 * SECOND),
}


@pytest.mark.slow
@pytest.mark.parametrize("what", CHANGES)
def test_change_to_jobs_queues_or_workers_invalidates_the_last_health_check(
    store: Store, bed: Bed, idle: Worker, what: str, engine: str
) -> None:
    if engine in CLUSTERS and what == "the clock is set":
        pytest.skip("a cluster has no second clock to detect this")
    CHANGES[what](store, bed, idle)
    assert not store.confirm_health(RULES)
