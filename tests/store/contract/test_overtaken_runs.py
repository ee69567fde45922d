"""A run whose claim is no longer valid changes nothing, even if its worker runs the same job or other jobs since."""

import pytest

from relet.clock import HOUR, MINUTE, SECOND
from relet.job.job import Claim
from relet.job.outcome import Ended
from relet.rules.limits.breaker import BreakerState
from relet.store.port.store import Store
from relet.store.port.values import BreakerReport, JobUpdates, JobUsage, LogLine, ProbeOutcome, QueuePause
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_breakers import CALL, COOL, TASK, declare, probe, report, report_probe, state
from tests.store.helpers import IDS, Worker, news, put, put_new


def updates_of(claim: Claim, pause_us: int = HOUR) -> JobUpdates:
    """Build a log line, a cost and a request to pause the queue."""
    return JobUpdates(
        logs=[LogLine(claim.job_id, claim.epoch, 0, BEGINNING, "info", "hello", None)],
        usage=[JobUsage(claim.job_id, claim.epoch, 0, "cost", "1", "USD", None)],
        pauses=[QueuePause(claim.job_id, claim.epoch, pause_us, None, "t", "rate limited")],
    )


def stored_updates(store: Store, job_id: bytes) -> tuple[int, int, int | None]:
    """Return the numbers of log lines and costs of the job, and the end of its queue's pause."""
    insights = store.insights
    return len(insights.logs(job_id, (0, -1), 10)), len(insights.usage(job_id)), insights.queue("default").resume_at


@pytest.mark.parametrize("has_finished", [False, True])
def test_store_accepts_logs_and_costs_only_from_the_latest_run_of_a_job(store: Store, has_finished: bool):
    put(store, *news(3))
    worker = Worker(store)
    earlier, finished, _still_running = worker.claim()
    worker.end(finished)
    worker.end(earlier, Ended.RELEASE)
    latest = worker.take()
    if has_finished:
        worker.end(latest)

    worker.turn(updates=updates_of(earlier))
    Worker(store).turn(updates=updates_of(latest))
    assert stored_updates(store, latest.job_id) == (0, 0, None)

    worker.turn(updates=updates_of(latest))
    assert stored_updates(store, latest.job_id) == (1, 1, BEGINNING + HOUR)


def test_running_job_can_extend_the_pause_of_its_queue_but_cannot_shorten_it(store: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    for pause_us in (MINUTE, HOUR, SECOND):
        worker.turn(updates=updates_of(claim, pause_us))
    assert store.insights.queue("default").resume_at == BEGINNING + HOUR


def test_earlier_run_cannot_save_a_result_once_the_job_is_claimed_again(store: Store):
    job_id = put_new(store, unique="k")
    worker = Worker(store)
    earlier = worker.take()
    worker.end(earlier, Ended.RELEASE)
    latest = worker.take()
    assert worker.end(earlier) == "fenced"
    assert put_new(store, unique="k") == job_id
    worker.end(latest)
    assert worker.end(earlier) == "fenced"


def half_open(store: Store, bed: Bed, *names: str) -> None:
    declare(store, *names)
    for name in names:
        report(store, -3, name=name)
    bed.advance(COOL)


@pytest.mark.parametrize("is_claimed_again", [False, True])
def test_half_open_breaker_gets_a_new_trial_job_when_the_first_is_requeued(
    store: Store, bed: Bed, is_claimed_again: bool
):
    """The worker that returns the job is still running another job."""
    put_new(store)
    worker = Worker(store)
    worker.take()
    half_open(store, bed, TASK)
    put_new(store)
    (abandoned,) = probe(worker)
    worker.end(abandoned, Ended.RELEASE)
    if is_claimed_again:
        worker.take()
    next_job = put_new(store, priority=3)

    assert [claim.job_id for claim in probe(worker)] == [next_job]


def test_half_open_breaker_ignores_the_late_result_of_an_earlier_trial_job(store: Store, bed: Bed):
    put_new(store)
    half_open(store, bed, TASK)
    worker = Worker(store)
    (earlier,) = probe(worker)
    worker.end(earlier, Ended.RELEASE)
    (latest,) = probe(worker)
    report_probe(store, earlier, passed=False)
    assert state(store) is BreakerState.HALF_OPEN
    report_probe(store, latest, passed=True)
    assert state(store) is BreakerState.CLOSED


def test_trial_call_that_succeeds_too_late_does_not_close_the_breaker(store: Store, bed: Bed):
    half_open(store, bed, CALL, "mail")
    token = IDS.session()
    assert store.request_probe(CALL, token, SECOND)[0]
    assert store.request_probe("mail", token, HOUR)[0]
    bed.advance(SECOND)
    store.report_outcomes([BreakerReport(name, (), (ProbeOutcome(token, 0, True),)) for name in (CALL, "mail")])
    assert (state(store, CALL), state(store, "mail")) == (BreakerState.HALF_OPEN, BreakerState.CLOSED)


def test_circuit_breaker_can_close_while_another_breaker_is_half_open(store: Store, bed: Bed):
    put_new(store)
    half_open(store, bed, TASK, CALL)
    worker = Worker(store)
    (trial,) = probe(worker)
    worker.end(trial)
    assert store.request_probe(CALL, IDS.session(), SECOND)[0]
    report_probe(store, trial, passed=True)
    assert state(store) is BreakerState.CLOSED


def test_standby_worker_gets_no_trial_job_from_a_circuit_breaker(store: Store, bed: Bed):
    put_new(store)
    half_open(store, bed, TASK)
    assert not probe(Worker(store, seat="billing"))
    assert probe(Worker(store), TASK, "queue:unknown")
