"""The facts that a store gathers to explain why a job does not run."""

import pytest

from relet.clock import SECOND
from relet.job.job import Options
from relet.job.outcome import Ended
from relet.job.requirements import VERSION_NEEDS
from relet.job.state import State
from relet.rules.limits.breaker import BreakerRule
from relet.rules.monitoring.run_conditions import ClaimLease, Closed, LiveWorker, Pause
from relet.rules.why.jobs import JobSituation, explain
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import IDS, LEASE_US, Worker, new, news, put, put_new


def why(store: Store, job_id: bytes) -> JobSituation:
    found = store.insights.why(job_id)
    assert found is not None
    return found


def test_asking_why_an_unknown_job_is_not_running_returns_none(store: Store) -> None:
    assert store.insights.why(IDS.job()) is None


def test_explanation_of_a_ready_job_includes_the_queue_state_the_workers_and_the_jobs_ahead_of_it(
    bed: Bed, store: Store
) -> None:
    put(store, new(), new(priority=0), new(queue="b", priority=3))
    job = new(needs=("gpu=a100",), options=Options(max_attempts=5, expires_us=60 * SECOND, deadline_us=90 * SECOND))
    put(store, job, new(), new(priority=2), new(priority=2), new(priority=0))
    Worker(store, "gone").leave()
    Worker(store, "lapsed", lease_us=SECOND)
    live = Worker(store, "live", tasks=("t", "u"), offers=("gpu=a100",), queues=("default", "b"))
    store.request_worker_exit(live.id, "drain")
    store.pause_queue("default", "ann", "db is down", BEGINNING + 60 * SECOND)
    store.close_queue("default", "bob", "moving")
    bed.advance(2 * SECOND)
    assert why(store, job.id) == JobSituation(
        job_id=job.id,
        task="t",
        queue="default",
        state=State.READY,
        now=BEGINNING + 2 * SECOND,
        needs=("gpu=a100",),
        max_attempts=5,
        expires_at=BEGINNING + 60 * SECOND,
        deadline_at=BEGINNING + 90 * SECOND,
        ready_at=BEGINNING,
        ahead=3,
        paused=Pause(BEGINNING, "ann", "db is down", BEGINNING + 60 * SECOND),
        closed=Closed(BEGINNING, "bob", "moving"),
        workers=(
            LiveWorker(
                "live",
                frozenset({"default", "b"}),
                frozenset({"t", "u"}),
                frozenset({"gpu=a100", *VERSION_NEEDS}),
                10,
                0,
                0,
                "drain",
            ),
        ),
    )


def test_open_circuit_breaker_is_reported_as_the_reason_for_a_delayed_job(store: Store) -> None:
    store.declare_breakers({"stripe": BreakerRule()}, "code")
    store.open_breaker("stripe", "ann", "maintenance")
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.end(claim, Ended.SNOOZE, delay_us=60 * SECOND, breaker="stripe")
    found = why(store, claim.job_id)
    assert [(held.name, held.changed_by, held.status.because) for held in found.breakers] == [
        ("stripe", "ann", "maintenance")
    ]
    assert found.snoozed_by == "stripe"
    store.close_breaker("stripe", "ann")
    assert (why(store, claim.job_id).breakers, why(store, claim.job_id).snoozed_by) == ((), "")


@pytest.mark.slow
def test_count_of_jobs_ahead_in_the_queue_stops_at_ten_thousand(store: Store) -> None:
    put(store, *news(10_001))
    found = why(store, put_new(store))
    assert (found.ahead, found.ahead_capped) == (10_000, True)


def test_explanation_of_a_running_job_includes_its_worker_and_lease(bed: Bed, store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store, "w1")
    worker.take()
    bed.advance(10 * SECOND)
    worker.renew()
    store.cancel(job_id, "no", "ann", 0)
    found = why(store, job_id)
    assert found.lease == ClaimLease("w1", BEGINNING, BEGINNING + 10 * SECOND, LEASE_US, True)
    assert (found.cancel_asked, found.workers[0].held) == ("no", 1)


def test_explanation_of_a_running_job_shows_that_its_worker_has_lost_its_lease(bed: Bed, store: Store) -> None:
    job_id = put_new(store)
    Worker(store, "w1").take()
    bed.advance(LEASE_US)
    found = why(store, job_id)
    assert found.lease == ClaimLease("w1", BEGINNING, BEGINNING, LEASE_US, False)
    assert found.workers == ()
    assert explain(found)[0].startswith("Worker w1 holds it, but has exited or lost its lease")


def test_explanation_of_a_job_awaiting_a_retry_includes_its_last_failure(store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    worker.fail(worker.take(), "ValueError: no")
    found = why(store, job_id)
    assert (found.state, found.run_at, found.attempt) == (State.SCHEDULED, BEGINNING + 10 * SECOND, 1)
    assert (found.last_ended, found.error) == (Ended.FAILURE, "ValueError: no")


def test_explanation_of_a_finished_job_shows_whether_it_succeeded_failed_or_was_cancelled(store: Store) -> None:
    done, cancelled, dead = put_new(store), put_new(store), put_new(store)
    worker = Worker(store, "w1")
    claims = {claim.job_id: claim for claim in worker.claim()}
    worker.end(claims[done])
    worker.end(claims[cancelled], Ended.CANCEL, error="no")
    worker.bury(claims[dead], "rotten")
    store.resolve_dead(dead, True, "ann", "")
    assert (why(store, done).state, why(store, done).worker) == (State.SUCCEEDED, "w1")
    assert (why(store, cancelled).state, why(store, cancelled).error) == (State.CANCELLED, "no")
    found = why(store, dead)
    assert (found.state, found.dead_reason, found.error, found.resolved) == (State.DEAD, "rejected", "rotten", True)


def test_explanation_shows_how_often_the_job_was_suspected_of_crashing_its_worker(bed: Bed, store: Store) -> None:
    job_id = put_new(store)
    for _ in range(2):
        Worker(store).take()
        bed.advance(LEASE_US)
        store.reclaim_expired()
    found = why(store, job_id)
    assert found.suspicions == 2
    assert found.last_ended == Ended.LOST


def test_expiry_time_is_no_longer_reported_once_a_job_has_started(store: Store) -> None:
    job_id = put_new(store, options=Options(expires_us=60 * SECOND))
    worker = Worker(store)
    worker.end(worker.take(), Ended.RELEASE)
    assert why(store, job_id).expires_at is None


def test_state_of_a_job_is_explained_even_when_its_stored_options_are_corrupt(bed: Bed, store: Store) -> None:
    job_id = put_new(store)
    bed.rows('update relet.job set options = \'{"expires_us": "soon"}\'')
    assert why(store, job_id).state is State.READY
    bed.rows("update relet.job set options = null")
