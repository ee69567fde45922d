"""Pause, close and purge queues, ask workers to exit, and read queue statistics."""

from operator import attrgetter

import pytest

from relet.clock import SECOND
from relet.errors import Refused
from relet.job.outcome import Ended
from relet.job.state import State
from relet.store.port.rows import QueueRow
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import IDS, Worker, ids, new, news, put, put_new
from tests.support.purge import purge_queue


def queue_row(store: Store, queue: str = "default") -> QueueRow:
    (found,) = [row for row in store.insights.queues() if row.name == queue]
    return found


def test_jobs_in_a_paused_queue_cannot_be_claimed_until_it_is_resumed(store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    store.pause_queue("default", "ann", "db is down", None)
    assert worker.claim() == ()
    assert store.resume_queue("default") is True
    assert ids(worker.claim()) == [job_id]


def test_running_job_can_finish_in_paused_queue(store: Store) -> None:
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    store.pause_queue("default", "ann", "", None)
    assert worker.end(claim) == "accepted"


def test_timed_pause_ends_automatically(bed: Bed, store: Store) -> None:
    put_new(store)
    worker = Worker(store)
    store.pause_queue("default", "ann", "", BEGINNING + 60 * SECOND)
    assert worker.claim() == ()
    bed.advance(60 * SECOND)
    assert queue_row(store).paused_at is None
    assert len(worker.claim()) == 1


def test_pausing_a_queue_records_the_user_the_reason_and_the_start_and_end_times(bed: Bed, store: Store) -> None:
    store.pause_queue("q", "ann", "db is down", BEGINNING + 60 * SECOND)
    row = queue_row(store, "q")
    assert (row.paused_at, row.paused_by, row.pause_reason, row.resume_at) == (
        BEGINNING,
        "ann",
        "db is down",
        BEGINNING + 60 * SECOND,
    )
    bed.advance(SECOND)
    store.pause_queue("q", "bob", "", None)
    row = queue_row(store, "q")
    assert (row.paused_at, row.paused_by, row.pause_reason, row.resume_at) == (BEGINNING + SECOND, "bob", "", None)


def test_closed_queue_rejects_new_jobs_and_runs_existing_ones(store: Store) -> None:
    job_id = put_new(store)
    store.close_queue("default", "ann", "moving")
    with pytest.raises(Refused, match="closed by ann"):
        put_new(store)
    assert ids(Worker(store).claim()) == [job_id]
    row = queue_row(store)
    assert (row.closed_at, row.closed_by, row.close_reason) == (BEGINNING, "ann", "moving")


def test_resuming_a_queue_lifts_both_its_pause_and_its_closure(store: Store) -> None:
    store.pause_queue("default", "ann", "", None)
    store.close_queue("default", "ann", "")
    assert store.resume_queue("default") is True
    assert store.resume_queue("default") is False
    assert store.resume_queue("unheard-of") is False
    put_new(store)
    assert len(Worker(store).claim()) == 1


def test_pause_does_not_affect_other_queues(store: Store) -> None:
    store.pause_queue("a", "ann", "", None)
    job_id = put_new(store, queue="b")
    assert ids(Worker(store, queues=("a", "b")).claim()) == [job_id]


def test_purge_cancels_only_pending_jobs_of_given_queue(bed: Bed, store: Store) -> None:
    waiting = put(store, *news(3), new(unique="k"))
    later = put(store, new(delay_us=SECOND), new(delay_us=SECOND, unique="l"))
    elsewhere = put(store, new(queue="b"), new(queue="b", delay_us=SECOND))
    running = put_new(store, "u")
    Worker(store, tasks=("u",)).take()
    assert purge_queue(store, "default", "ann", 100) == 6
    for job_id in (*waiting, *later):
        job = store.insights.job(job_id)
        assert job is not None
        assert (job.state, job.error) == (State.CANCELLED, "queue default purged by ann")
    assert [job.state for job in map(store.insights.job, (*elsewhere, running)) if job] == [
        State.READY,
        State.SCHEDULED,
        State.RUNNING,
    ]
    assert bed.rows("select * from relet.unique_key") == []


def test_purge_cancels_at_most_the_given_number_of_jobs_per_call(store: Store) -> None:
    put(store, *news(3), new(delay_us=SECOND), new(delay_us=SECOND))
    assert [purge_queue(store, "default", "ann", 2) for _ in range(4)] == [2, 2, 1, 0]


def test_purge_removes_cancel_requests_of_purged_jobs(bed: Bed, store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    store.cancel(job_id, "no", "ann", 0)
    worker.end(claim, Ended.RELEASE)
    assert purge_queue(store, "default", "ann", 10) == 1
    assert bed.rows("select * from relet.control") == []


def test_worker_receives_drain_request(store: Store) -> None:
    worker = Worker(store)
    assert store.request_worker_exit(worker.id, "drain") is True
    assert store.poll_session(worker.id).verb == "drain"
    assert worker.renew().verb == "drain"


def test_asking_a_stopped_or_unknown_worker_to_exit_returns_false(store: Store) -> None:
    worker = Worker(store)
    worker.leave()
    assert store.request_worker_exit(worker.id, "stop") is False
    assert store.request_worker_exit(IDS.session(), "stop") is False


def test_queue_jobs_are_counted_by_state(store: Store) -> None:
    worker = Worker(store)
    put(store, *news(2))
    worker.bury(worker.take())
    worker.take()
    put(store, *news(3, priority=2), *news(2, priority=0), new(delay_us=SECOND), new(queue="b"))
    counts = attrgetter("ready", "running", "scheduled", "dead", "oldest_ready_at")
    assert counts(queue_row(store)) == (5, 1, 1, 1, BEGINNING)
    assert counts(queue_row(store, "b")) == (1, 0, 0, 0, BEGINNING)


def test_queue_list_shows_queues_that_have_jobs_or_are_paused_in_alphabetical_order(store: Store) -> None:
    assert store.insights.queues() == []
    store.pause_queue("c", "ann", "", None)
    store.pause_queue("gone", "ann", "", None)
    store.resume_queue("gone")
    put(store, new(queue="b"), new(queue="a", delay_us=SECOND))
    assert [row.name for row in store.insights.queues()] == ["a", "b", "c"]


def test_queue_dead_count_excludes_resolved_dead_letters(store: Store) -> None:
    worker = Worker(store)
    dead = put(store, *news(2))
    for claim in worker.claim():
        worker.bury(claim)
    store.resolve_dead(dead[0], True, "ann", "")
    assert queue_row(store).dead == 1


def test_job_counts_stop_at_the_given_maximum(store: Store) -> None:
    put(store, *news(3, priority=1), *news(3, priority=2), *news(5, delay_us=SECOND))
    (row,) = store.insights.queues(cap=4)
    assert (row.ready, row.scheduled) == (4, 4)
    counts = store.insights.counts(cap=4)
    assert (counts[State.READY], counts[State.SCHEDULED]) == (4, 4)


def test_requeuing_a_job_does_not_reset_the_age_of_the_queue(bed: Bed, store: Store) -> None:
    put(store, *news(2))
    worker = Worker(store)
    claim = worker.take()
    bed.advance(5 * SECOND)
    worker.end(claim, Ended.RELEASE)
    assert queue_row(store).oldest_ready_at == BEGINNING
    assert store.insights.health()["oldest_ready_at"] == BEGINNING


def test_waiting_time_in_a_queue_restarts_when_a_job_is_requeued(bed: Bed, store: Store) -> None:
    put(store, *news(2))
    worker = Worker(store)
    first, second = worker.claim()
    bed.advance(5 * SECOND)
    worker.end(first, Ended.RELEASE)
    bed.advance(5 * SECOND)
    worker.end(second, Ended.RELEASE)
    put_new(store)
    assert queue_row(store).oldest_ready_at == BEGINNING + 5 * SECOND


def test_job_counts_are_reported_for_every_job_state(store: Store) -> None:
    worker = Worker(store)
    put(store, *news(4))
    success, cancelled, dead, _ = worker.claim()
    worker.end(success)
    worker.end(cancelled, Ended.CANCEL)
    worker.bury(dead)
    put(store, *news(2), *news(3, delay_us=SECOND))
    assert store.insights.counts() == {
        State.WAITING: 0,
        State.SCHEDULED: 3,
        State.READY: 2,
        State.RUNNING: 1,
        State.SUCCEEDED: 1,
        State.CANCELLED: 1,
        State.DEAD: 1,
    }


def test_automatically_closing_a_closed_queue_keeps_the_original_reason(store: Store) -> None:
    assert store.close_open_queue("q", "watch", "full") is True
    assert store.close_open_queue("q", "watch", "fuller") is False
    assert (queue_row(store, "q").closed_by, queue_row(store, "q").close_reason) == ("watch", "full")
    store.close_queue("q", "ann", "moving")
    assert store.close_open_queue("q", "watch", "full") is False
    assert store.reopen_queue("q", "watch") is False
    assert queue_row(store, "q").closed_by == "ann"


def test_reopening_a_queue_that_is_both_closed_and_paused_leaves_it_paused(store: Store) -> None:
    store.pause_queue("q", "ann", "", None)
    store.close_open_queue("q", "watch", "full")
    assert store.reopen_queue("q", "watch") is True
    row = queue_row(store, "q")
    assert (row.paused_by, row.closed_at) == ("ann", None)
    assert store.reopen_queue("q", "watch") is False
