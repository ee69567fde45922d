"""Maintenance tasks: promoting due jobs to ready, and pruning old rows."""

import pytest

from relet.clock import DAY, SECOND
from relet.job.outcome import Ended
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, JobUsage, LogLine
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import Worker, ids, new, news, put, put_new


def bury(store: Store, count: int = 1) -> list[bytes]:
    """Create dead letters and return their ids."""
    found = put(store, *news(count))
    worker = Worker(store)
    for claim in worker.claim(count):
        worker.bury(claim)
    return found


def finish(store: Store, count: int = 1) -> list[bytes]:
    """Create succeeded jobs and return their ids."""
    found = put(store, *news(count))
    worker = Worker(store)
    for claim in worker.claim(count):
        worker.end(claim)
    return found


# ── promote ───────────────────────────────────────────────────────────────────────────────────────────────────────
def test_due_jobs_become_ready_in_due_time_order(store: Store, bed: Bed):
    late, early, middle = put(store, new(delay_us=3 * SECOND), new(delay_us=SECOND), new(delay_us=2 * SECOND))
    bed.advance(3 * SECOND)

    assert store.promote(10) == [("default", 3)]

    assert ids(Worker(store).claim()) == [early, middle, late]


def test_due_jobs_are_made_ready_in_chunks_and_counted_per_queue(store: Store, bed: Bed):
    put(store, *[new(delay_us=n * SECOND, queue=f"q{n % 2}") for n in range(1, 6)])
    bed.advance(10 * SECOND)

    assert [store.promote(2) for _ in range(4)] == [[("q0", 1), ("q1", 1)], [("q0", 1), ("q1", 1)], [("q1", 1)], []]


def test_job_not_yet_due_stays_scheduled(store: Store, bed: Bed):
    put(store, new(delay_us=SECOND), new(delay_us=10 * SECOND))
    bed.advance(SECOND)
    store.promote(10)

    assert store.next_due() == BEGINNING + 10 * SECOND
    assert len(Worker(store).claim()) == 1


def test_next_due_time_is_none_when_no_job_is_scheduled(store: Store):
    put_new(store)

    assert store.next_due() is None
    assert store.promote(10) == []


def test_delayed_job_that_becomes_due_is_queued_behind_jobs_that_are_already_ready(store: Store, bed: Bed):
    later = put_new(store, delay_us=SECOND)
    first = put_new(store)
    bed.advance(SECOND)
    store.promote(10)

    assert ids(Worker(store).claim()) == [first, later]


def test_job_keeps_its_priority_and_attempt_count_when_its_retry_becomes_due(store: Store, bed: Bed):
    put_new(store, priority=3, needs=("a=b",))
    worker = Worker(store, offers=("a=b",))
    worker.fail(worker.take())
    bed.advance(60 * SECOND)

    store.promote(10)

    claim = worker.take()
    assert (claim.rank, claim.counters.attempt, claim.epoch) == (-3, 1, 2)


def test_delayed_job_becomes_ready_later_when_the_system_clock_is_set_back(store: Store, bed: Bed):
    put_new(store, delay_us=SECOND)
    bed.jump(-3600 * SECOND)
    assert store.promote(10) == []
    bed.jump(3601 * SECOND)

    assert store.promote(10) == [("default", 1)]


def test_due_job_in_a_paused_queue_becomes_ready_but_cannot_be_claimed(store: Store, bed: Bed):
    put_new(store, delay_us=SECOND)
    store.pause_queue("default", "ann", "", None)
    bed.advance(SECOND)

    assert store.promote(10) == [("default", 1)]
    assert Worker(store).claim() == ()


@pytest.mark.slow
def test_ten_thousand_due_jobs_can_be_made_ready_in_one_call(store: Store, bed: Bed):
    put(store, *news(10_000, delay_us=SECOND))
    bed.advance(SECOND)

    assert store.promote(10_000) == [("default", 10_000)]


# ── prune ─────────────────────────────────────────────────────────────────────────────────────────────────────────
def test_prune_deletes_old_finished_job_with_related_rows(store: Store, bed: Bed):
    job_id = put_new(store, unique="k")
    worker = Worker(store)
    worker.end(worker.take(), Ended.RELEASE)
    claim = worker.take()
    lines = [LogLine(job_id, claim.epoch, 1, BEGINNING, "info", "x", None)]
    usage = [JobUsage(job_id, claim.epoch, 1, "tokens", "1", "t", None)]
    worker.turn(updates=JobUpdates((), lines, usage))
    worker.end(claim)
    bed.advance(DAY + 1)

    assert store.prune(DAY, DAY, 10).jobs == 1

    for table in ("job", "finished", "attempt", "log_line", "usage", "control", "unique_key"):
        assert bed.rows(f"select count(*) from relet.{table}") == [(0,)], table


def test_prune_keeps_recently_finished_jobs(store: Store, bed: Bed):
    finish(store)
    bed.advance(DAY - 1)

    assert store.prune(DAY, DAY, 10).jobs == 0


def test_prune_deletes_at_most_the_given_number_of_jobs_per_call(store: Store, bed: Bed):
    finish(store, 5)
    bed.advance(DAY + 1)

    assert [store.prune(DAY, DAY, 2).jobs for _ in range(4)] == [2, 2, 1, 0]


def test_pruning_applies_one_combined_limit_to_finished_jobs_and_dead_letters(store: Store, bed: Bed):
    finish(store, 2)
    for job_id in bury(store, 2):
        store.resolve_dead(job_id, True, "ann", "")
    bed.advance(DAY + 1)

    assert [store.prune(DAY, DAY, 3).jobs for _ in range(3)] == [3, 1, 0]


def test_prune_never_deletes_unresolved_dead_letters(store: Store, bed: Bed):
    (job_id,) = bury(store)
    bed.advance(10_000 * DAY)

    assert store.prune(SECOND, SECOND, 10).jobs == 0

    assert store.insights.job(job_id) is not None


def test_prune_deletes_old_resolved_dead_letters(store: Store, bed: Bed):
    (job_id,) = bury(store)
    bed.advance(100 * DAY)
    store.resolve_dead(job_id, True, "ann", "fixed")
    assert store.prune(DAY, DAY, 10).jobs == 0
    bed.advance(DAY + 1)

    assert store.prune(DAY, DAY, 10).jobs == 1

    assert store.insights.job(job_id) is None


def test_finished_jobs_and_dead_letters_have_separate_retention(store: Store, bed: Bed):
    finish(store)
    (dead,) = bury(store)
    store.resolve_dead(dead, True, "ann", "")
    bed.advance(2 * DAY)

    assert store.prune(DAY, 3 * DAY, 10).jobs == 1

    assert store.insights.job(dead) is not None


@pytest.mark.parametrize("delay_us", [0, 100 * DAY])
def test_prune_never_deletes_ready_or_scheduled_job(store: Store, bed: Bed, delay_us: int):
    job_id = put_new(store, delay_us=delay_us)
    bed.advance(50 * DAY)

    assert store.prune(SECOND, SECOND, 10).jobs == 0

    assert store.insights.job(job_id) is not None


def test_prune_never_deletes_running_job(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store, lease_us=100 * DAY)
    claim = worker.take()
    bed.advance(50 * DAY)

    store.prune(SECOND, SECOND, 10)

    assert worker.end(claim) == "accepted"


def test_prune_deletes_workers_that_exited_long_ago_and_keeps_live_workers(store: Store, bed: Bed):
    Worker(store).leave()
    alive = Worker(store, lease_us=100 * DAY)
    bed.advance(2 * DAY)

    store.prune(DAY, DAY, 10)

    assert bed.rows("select id from relet.session") == [(alive.id,)]


def test_prune_keeps_a_worker_with_an_expired_lease_until_its_jobs_are_requeued(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    worker.take()
    bed.advance(50 * DAY)

    store.prune(SECOND, SECOND, 10)

    assert [gone.returned for gone in store.reclaim_expired()] == [1]


def test_prune_deletes_cancel_request_of_finished_job(store: Store, bed: Bed):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    store.cancel(job_id, "too late", "ann", 0)
    worker.end(claim)

    store.prune(DAY, DAY, 10)

    assert bed.rows("select count(*) from relet.control") == [(0,)]


def test_prune_keeps_cancel_request_of_running_job(store: Store, bed: Bed):
    job_id = put_new(store)
    worker = Worker(store)
    worker.take()
    store.cancel(job_id, "not needed", "ann", 0)

    store.prune(DAY, DAY, 10)

    assert [control.job_id for control in worker.renew().controls] == [job_id]


def test_remaining_and_pruned_jobs_add_up_to_the_number_enqueued(store: Store, bed: Bed):
    finish(store, 3)
    bury(store, 2)
    bed.advance(2 * DAY)
    forgotten = store.prune(DAY, DAY, 2).jobs
    put(store, *news(2), new(delay_us=SECOND))
    Worker(store).claim(1)

    assert sum(store.insights.counts().values()) + forgotten == 3 + 2 + 3
