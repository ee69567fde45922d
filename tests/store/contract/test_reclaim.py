"""When a worker session dies, its jobs are returned exactly once and lose no attempt.

A job's `suspicions` counter records how many workers died while running it.
"""

import threading

import pytest

from relet.clock import SECOND
from relet.job.job import SOLO_SUSPICIONS, Counters
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.job.state import State
from relet.store.jobs.recovery import TOO_MANY_SUSPICIONS
from relet.store.port.store import Store
from relet.store.port.values import Reclaimed
from tests.store.beds import Bed
from tests.store.helpers import LEASE_US, Worker, decide, ids, new, news, put, put_new
from tests.store.overtaking import before_next_write


def state_of(store: Store, job_id: bytes) -> State:
    row = store.insights.job(job_id)
    assert row is not None
    return row.state


def test_no_job_is_taken_from_a_worker_whose_lease_is_still_valid(store: Store, bed: Bed):
    put_new(store)
    Worker(store).take()
    bed.advance(LEASE_US - 1)

    assert store.reclaim_expired() == []


def test_all_jobs_of_a_worker_are_requeued_when_its_lease_expires(store: Store, bed: Bed):
    expected = put(store, *news(5))
    worker = Worker(store, "gone")
    worker.claim(5)
    bed.advance(LEASE_US)

    assert store.reclaim_expired() == [Reclaimed(worker.id, "gone", 5, 0, 0)]

    assert set(ids(Worker(store).claim())) == set(expected)


def test_worker_keeps_its_job_if_it_renews_its_lease_at_the_last_moment(store: Store, other: Store, bed: Bed):
    """The lease has already expired, and the renewal arrives just before the job would be requeued."""
    put_new(store)
    worker = Worker(other)
    claim = worker.take()
    bed.advance(LEASE_US)
    before_next_write(store, worker.renew)

    assert store.reclaim_expired() == []

    assert other.poll_session(worker.id).live
    assert state_of(store, claim.job_id) is State.RUNNING


def test_requeuing_the_jobs_of_a_dead_worker_a_second_time_has_no_effect(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    worker.take()
    bed.advance(LEASE_US)
    store.reclaim_expired()

    assert store.reclaim_expired() == []
    assert store.reclaim(worker.id, "killed") is None


def test_jobs_are_requeued_only_from_workers_whose_lease_has_expired(store: Store, bed: Bed):
    put(store, *news(2))
    dead, alive = Worker(store), Worker(store)
    dead.claim(1)
    claim = alive.take()
    bed.advance(LEASE_US)
    alive.renew()

    assert [gone.session_id for gone in store.reclaim_expired()] == [dead.id]

    assert alive.end(claim) is SettleAnswer.ACCEPTED


def test_worker_with_an_expired_lease_is_marked_as_gone_even_if_it_has_no_jobs(store: Store, bed: Bed):
    worker = Worker(store)
    bed.advance(LEASE_US)

    assert store.reclaim_expired() == [Reclaimed(worker.id, "w", 0, 0, 0)]

    assert not worker.renew().live


def test_jobs_of_a_killed_worker_can_be_requeued_before_its_lease_expires(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    worker.take()

    assert store.reclaim(worker.id, "killed by signal 9") == Reclaimed(worker.id, "w", 1, 0, 0)

    assert ids(Worker(store).claim()) == [job_id]


def test_requeuing_the_jobs_of_an_unknown_worker_returns_none(store: Store):
    assert store.reclaim(bytes(16), "killed") is None


def test_killing_a_worker_raises_the_crash_count_of_its_job_but_not_the_attempt_count(store: Store):
    put_new(store)
    for suspicions in range(3):
        worker = Worker(store)
        assert worker.take().counters == Counters(suspicions=suspicions, releases=suspicions)
        store.reclaim(worker.id, "killed")


def test_job_requeued_from_a_dead_worker_keeps_its_count_of_failed_attempts(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    worker.fail(worker.take())
    bed.advance(60 * SECOND)
    store.promote(10)
    worker.take()
    store.reclaim(worker.id, "killed")

    assert Worker(store).take().counters == Counters(attempt=1, suspicions=1, releases=1)


def test_job_is_not_suspected_of_a_crash_when_its_worker_exits_gracefully(store: Store):
    put_new(store)
    for _ in range(TOO_MANY_SUSPICIONS + 2):
        worker = Worker(store)
        assert worker.take().counters.suspicions == 0
        worker.leave()


def test_attempt_history_records_why_a_job_was_taken_from_its_dead_worker(store: Store, bed: Bed):
    job_id = put_new(store)
    worker = Worker(store, "gone")
    worker.take()
    bed.advance(LEASE_US)
    store.reclaim_expired("its host is lost")

    (attempt,) = store.insights.attempts(job_id)

    assert (attempt.epoch, attempt.outcome, attempt.error, attempt.worker) == (1, "lost", "its host is lost", "gone")


def test_attempt_history_shows_that_a_job_was_handed_back_when_its_worker_exited_gracefully(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    worker.take()
    worker.leave("drained")

    (attempt,) = store.insights.attempts(job_id)
    assert (attempt.outcome, attempt.error) == ("release", "drained")


def test_jobs_of_a_dead_worker_return_to_the_front_of_the_queue(store: Store):
    first, second, *_ = put(store, *news(5))
    worker = Worker(store)
    worker.claim(2)
    store.reclaim(worker.id, "killed")

    assert set(ids(Worker(store).claim(2))) == {first, second}


def test_jobs_requeued_from_a_dead_worker_keep_their_original_order(store: Store):
    expected = put(store, *news(6))
    worker = Worker(store)
    worker.claim(4)
    store.reclaim(worker.id, "killed")

    assert ids(Worker(store).claim(6)) == expected


def test_jobs_requeued_from_a_dead_worker_keep_their_queue_and_priority(store: Store):
    put(store, new(queue="mail", priority=3), new(priority=0))
    worker = Worker(store, queues=("mail", "default"))
    worker.claim()
    store.reclaim(worker.id, "killed")

    assert sorted(store.ranks(())) == [("default", 0), ("mail", -3)]


def test_job_is_dead_lettered_as_poison_after_too_many_worker_deaths(store: Store, bed: Bed):
    poison = put_new(store, unique="k")
    for _ in range(TOO_MANY_SUSPICIONS - 1):
        worker = Worker(store)
        worker.take()
        assert store.reclaim(worker.id, "killed") == Reclaimed(worker.id, "w", 1, 0, 0)
    worker = Worker(store)
    worker.take()

    assert store.reclaim(worker.id, "killed") == Reclaimed(worker.id, "w", 0, 1, 0)

    assert bed.rows("select job_id, reason, attempt from relet.dead") == [(poison, "poison", 0)]
    assert bed.rows("select error from relet.dead") == [
        ("8 workers have died while they held it; the last one: killed",)
    ]
    assert store.enqueue([new(unique="k")])[0].created


def test_job_is_not_charged_an_attempt_when_another_job_kills_its_worker(store: Store):
    poison = put_new(store)
    for _ in range(TOO_MANY_SUSPICIONS):
        neighbour = put_new(store)
        worker = Worker(store)
        worker.claim(2)
        store.reclaim(worker.id, "killed")
        second = Worker(store)
        claims = {claim.job_id: claim for claim in second.claim(2)}
        assert claims[neighbour].counters == Counters(suspicions=1, releases=1)
        second.end(claims[neighbour])
        if poison in claims:
            second.end(claims[poison], Ended.RELEASE)

    assert state_of(store, poison) is State.DEAD


def test_only_the_job_that_keeps_killing_its_worker_is_dead_lettered(store: Store, bed: Bed):
    """Three jobs run for a long time. The fourth kills its worker immediately, even when it runs in its own process."""
    innocents, poison = put(store, *news(3)), put_new(store)
    deaths, worker = 0, Worker(store)
    for _ in range(200):
        if worker.claim() and state_of(store, poison) is State.RUNNING:
            bed.advance(SECOND)
            store.reclaim(worker.id, "killed")
            deaths, worker = deaths + 1, Worker(store)
        bed.advance(SECOND)
        worker.renew()
        store.promote(10)

    assert (state_of(store, poison), deaths) == (State.DEAD, TOO_MANY_SUSPICIONS)
    assert [state_of(store, one) for one in innocents] == [State.RUNNING] * 3


def test_jobs_are_not_dead_lettered_when_it_is_unclear_which_one_crashes_workers(store: Store, bed: Bed):
    together = put(store, *news(3))
    for _ in range(TOO_MANY_SUSPICIONS + 5):
        worker = Worker(store)
        worker.claim()
        store.reclaim(worker.id, "killed")
        bed.advance(3600 * SECOND)
        store.promote(10)

    assert [state_of(store, one) for one in together] == [State.READY] * 3


def test_job_is_not_blamed_for_a_crash_if_its_worker_reconnects(store: Store, bed: Bed):
    job_id = put_new(store)
    former = b""
    for _ in range(TOO_MANY_SUSPICIONS + 2):
        worker = Worker(store, former=former)
        assert worker.take().counters.suspicions == 0
        bed.advance(LEASE_US)
        assert [gone.returned for gone in store.reclaim_expired()] == [1]
        former = worker.id

    assert state_of(store, job_id) is State.READY


def test_expired_lease_does_not_count_as_a_crash_if_the_worker_reconnects(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    worker.take()
    bed.advance(LEASE_US)
    successor = Worker(store, former=worker.id)
    store.reclaim_expired()

    assert successor.take().counters == Counters(releases=1)


def test_reconnecting_worker_takes_back_only_one_suspected_crash_per_job(store: Store, bed: Bed):
    """Two workers lost the same jobs. One of them reconnects twice."""
    running, scheduled = put(store, *news(2))
    lost = [Worker(store), Worker(store)]
    for worker in lost:
        worker.claim()
        store.reclaim(worker.id, "its lease has lapsed")
    worker = Worker(store)
    worker.end({claim.job_id: claim for claim in worker.claim()}[scheduled], Ended.SNOOZE, delay_us=SECOND)
    for _ in range(2):
        Worker(store, former=lost[0].id)

    assert bed.rows("select job_id, suspicions from relet.running") == [(running, 1)]
    assert bed.rows("select job_id, suspicions from relet.scheduled") == [(scheduled, 1)]


def test_cleanup_deletes_old_records_of_which_jobs_a_crashed_worker_was_running(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    worker.take()
    store.reclaim(worker.id, "killed")
    assert bed.rows("select count(*) from relet.suspect") == [(1,)]
    bed.advance(10 * SECOND)
    store.prune(SECOND, SECOND, 10)

    assert bed.rows("select count(*) from relet.suspect") == [(0,)]


def test_crashing_job_is_retried_in_isolation_before_it_fails_permanently():
    assert SOLO_SUSPICIONS < TOO_MANY_SUSPICIONS


def test_job_with_a_cancel_request_is_cancelled_when_its_worker_dies(store: Store):
    wanted, unwanted = put(store, *news(2))
    worker = Worker(store)
    worker.claim()
    store.cancel(unwanted, "not needed", "ann", 0)

    assert store.reclaim(worker.id, "killed") == Reclaimed(worker.id, "w", 1, 0, 1)

    assert (state_of(store, wanted), state_of(store, unwanted)) == (State.READY, State.CANCELLED)


def test_job_with_a_cancel_request_is_cancelled_when_its_worker_exits(store: Store):
    unwanted = put_new(store)
    worker = Worker(store)
    worker.take()
    store.cancel(unwanted, "not needed", "ann", 0)

    worker.leave()

    assert state_of(store, unwanted) is State.CANCELLED


def test_cancelled_job_does_not_become_a_dead_letter_after_repeated_crashes(store: Store):
    job_id = put_new(store)
    for died in range(TOO_MANY_SUSPICIONS):
        worker = Worker(store)
        worker.take()
        if died == TOO_MANY_SUSPICIONS - 1:
            store.cancel(job_id, "not needed", "ann", 0)
        store.reclaim(worker.id, "killed")

    assert state_of(store, job_id) is State.CANCELLED


@pytest.mark.slow
def test_one_call_requeues_the_jobs_of_all_workers_whose_lease_has_expired(store: Store, bed: Bed):
    put(store, *news(150))
    for _ in range(150):
        Worker(store).claim(1)
    bed.advance(LEASE_US)

    assert sum(gone.returned for gone in store.reclaim_expired()) == 150


def test_thousands_of_jobs_of_one_killed_worker_are_all_requeued(store: Store):
    put(store, *news(2_000))
    worker = Worker(store)
    worker.claim(1_000)
    worker.claim(1_000)

    gone = store.reclaim(worker.id, "killed")

    assert gone is not None
    assert gone.returned == 2_000


def test_running_job_is_requeued_when_its_worker_is_missing_from_the_database(store: Store, bed: Bed):
    job_id = put_new(store)
    worker = Worker(store)
    worker.take()
    bed.rows("delete from relet.session")

    assert [gone.returned for gone in store.reclaim_expired()] == [1]

    assert state_of(store, job_id) is State.READY


def test_jobs_of_a_dead_worker_are_requeued_once_even_if_several_processes_try_concurrently(store: Store, bed: Bed):
    put(store, *news(20))
    worker = Worker(store)
    worker.claim(20)
    found: list[Reclaimed | None] = []
    stores = [bed.open() for _ in range(4)]
    threads = [threading.Thread(target=lambda s=s: found.append(s.reclaim(worker.id, "killed"))) for s in stores]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert [gone.returned for gone in found if gone] == [20]


def test_results_from_a_worker_are_rejected_after_its_jobs_were_requeued(store: Store, bed: Bed):
    put(store, *news(4))
    zombie = Worker(store)
    claims = zombie.claim(4)
    bed.advance(LEASE_US)
    store.reclaim_expired()

    kinds = (Ended.SUCCESS, Ended.FAILURE, Ended.REJECT, Ended.RELEASE)
    answers = zombie.settle(*[decide(claim, kind) for claim, kind in zip(claims, kinds, strict=True)])

    assert answers == (SettleAnswer.FENCED,) * 4
    assert store.insights.counts()[State.READY] == 4


def test_only_overdue_worker_that_outlasts_its_lease_and_holds_jobs_is_in_its_outage_grace(store: Store, bed: Bed):
    put(store, *news(2))
    Worker(store).take()
    Worker(store, outlasts_lease=True)
    bed.advance(LEASE_US)
    holder = Worker(store, outlasts_lease=True)
    holder.take()
    assert store.longest_lease_in_outage_grace() == 0

    bed.advance(LEASE_US)
    assert store.longest_lease_in_outage_grace() == LEASE_US

    assert holder.renew().live
    assert store.longest_lease_in_outage_grace() == 0
