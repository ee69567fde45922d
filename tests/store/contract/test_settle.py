"""Settling records the outcome of a run. It requires a valid claim, and repeating it changes nothing."""

import pytest
from msgspec.structs import replace

from relet.clock import SECOND
from relet.job.job import Counters, Flag
from relet.job.outcome import Ended
from relet.job.settlement import DeadReason, Policy, SettleAnswer
from relet.job.state import State
from relet.store.port.rows import JobRow
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import Worker, decide, new, news, put, put_new

BY_WORKERS = [ended for ended in Ended if ended is not Ended.LOST]

EXPECTED_STATE = {
    Ended.SUCCESS: State.SUCCEEDED,
    Ended.FAILURE: State.SCHEDULED,
    Ended.TIMEOUT: State.SCHEDULED,
    Ended.RETRY_LATER: State.SCHEDULED,
    Ended.SNOOZE: State.SCHEDULED,
    Ended.WAIT: State.SCHEDULED,
    Ended.REJECT: State.DEAD,
    Ended.CANCEL: State.CANCELLED,
    Ended.EXPIRE: State.CANCELLED,
    Ended.DEADLINE: State.DEAD,
    Ended.CHILD_DIED: State.SCHEDULED,
    Ended.CRASH: State.SCHEDULED,
    Ended.RELEASE: State.READY,
}
COUNTS = {
    Ended.FAILURE: (1, 0, 0),
    Ended.TIMEOUT: (1, 0, 0),
    Ended.RETRY_LATER: (1, 0, 0),
    Ended.REJECT: (1, 0, 0),
    Ended.CHILD_DIED: (1, 0, 0),
    Ended.CRASH: (0, 1, 0),
    Ended.RELEASE: (0, 0, 1),
}
"""The expected (attempt, crashes, releases) counters for each outcome.

All are zero for outcomes that are not listed.
"""


def row_of(store: Store, job_id: bytes) -> JobRow:
    row = store.insights.job(job_id)
    assert row is not None
    return row


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
def test_each_way_a_run_can_end_leads_to_the_expected_job_state_and_counters(store: Store, ended: Ended):
    job_id = put_new(store)
    worker = Worker(store)

    answer = worker.end(worker.take(), ended, delay_us=20 * SECOND, error="why")

    row = row_of(store, job_id)
    assert (answer, row.state) == (SettleAnswer.ACCEPTED, EXPECTED_STATE[ended])
    counted = (row.attempt, row.crashes, 0 if row.state.ended else row.releases)
    assert counted == COUNTS.get(ended, (0, 0, 0))


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
def test_each_outcome_appears_in_attempt_history(store: Store, bed: Bed, ended: Ended):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    bed.advance(4 * SECOND)
    worker.end(claim, ended, delay_us=20 * SECOND, error="why", stack="where")

    (attempt,) = store.insights.attempts(job_id)

    assert (attempt.epoch, attempt.session_id, attempt.worker) == (1, worker.id, "w")
    assert (attempt.started_at, attempt.ended_at) == (BEGINNING, BEGINNING + 4 * SECOND)
    assert attempt.outcome == ended
    if ended is not Ended.SUCCESS:
        assert (attempt.error, attempt.stack) == ("why", "where")


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
def test_saving_the_same_result_twice_is_recognized_as_a_repeat_and_changes_nothing(
    store: Store, bed: Bed, ended: Ended
):
    job_id = put_new(store)
    worker = Worker(store)
    settle = decide(worker.take(), ended, delay_us=20 * SECOND)
    worker.settle(settle)
    before = row_of(store, job_id)
    bed.advance(SECOND)

    assert worker.settle(settle) == (SettleAnswer.REPLAYED,)

    assert row_of(store, job_id) == before


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
def test_store_detects_which_of_several_job_results_it_has_already_saved(store: Store, ended: Ended):
    put(store, *news(3))
    worker = Worker(store)
    first, second, third = (decide(claim, ended, delay_us=20 * SECOND) for claim in worker.claim(3))
    worker.settle(second)

    assert worker.settle(first, second, third) == (SettleAnswer.ACCEPTED, SettleAnswer.REPLAYED, SettleAnswer.ACCEPTED)


@pytest.mark.parametrize("ended", BY_WORKERS)
@pytest.mark.parametrize("unique", [None, "k"])
def test_result_sent_twice_in_one_transaction_is_recorded_once(
    store: Store, bed: Bed, ended: Ended, unique: str | None
):
    job_id = put_new(store, unique=unique)
    worker = Worker(store)
    settle = decide(worker.take(), ended, delay_us=20 * SECOND)

    assert worker.settle(settle, settle) == (SettleAnswer.ACCEPTED, SettleAnswer.REPLAYED)

    assert row_of(store, job_id).state is EXPECTED_STATE[ended]
    assert len(store.insights.attempts(job_id)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
def test_worker_cannot_save_a_result_for_a_job_that_another_worker_is_running(store: Store, ended: Ended):
    job_id = put_new(store)
    holder, thief = Worker(store), Worker(store)
    claim = holder.take()

    assert thief.end(claim, ended, delay_us=20 * SECOND) is SettleAnswer.FENCED

    assert row_of(store, job_id).state is State.RUNNING
    assert holder.end(claim) is SettleAnswer.ACCEPTED


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
@pytest.mark.parametrize("step", [-1, 1])
def test_result_with_the_wrong_run_number_does_not_finish_the_job(store: Store, ended: Ended, step: int):
    job_id = put_new(store)
    worker = Worker(store)
    worker.end(worker.take(), Ended.RELEASE)
    claim = worker.take()
    settle = decide(claim, ended, delay_us=20 * SECOND)

    answers = worker.settle(replace(settle, epoch=claim.epoch + step))

    assert answers[0] in ((SettleAnswer.FENCED, SettleAnswer.REPLAYED) if step < 0 else (SettleAnswer.FENCED,))
    assert (row_of(store, job_id).state, row_of(store, job_id).epoch) == (State.RUNNING, 2)


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
def test_result_is_rejected_for_a_job_that_no_worker_has_claimed(store: Store, ended: Ended):
    _, waiting = put(store, *news(2))
    worker = Worker(store)
    claim = worker.take()

    answer = worker.settle(replace(decide(claim, ended, delay_us=20 * SECOND), job_id=waiting))

    assert answer == (SettleAnswer.FENCED,)
    assert (row_of(store, waiting).state, row_of(store, waiting).epoch) == (State.READY, 0)


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
def test_result_from_a_worker_presumed_dead_is_rejected_after_its_job_was_requeued(store: Store, ended: Ended):
    job_id = put_new(store)
    zombie = Worker(store)
    claim = zombie.take()
    store.reclaim(zombie.id, "killed")

    assert zombie.end(claim, ended, delay_us=20 * SECOND) is SettleAnswer.FENCED

    assert row_of(store, job_id).state is State.READY


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
def test_late_result_is_rejected_after_another_worker_has_claimed_the_job(store: Store, ended: Ended):
    job_id = put_new(store)
    zombie, heir = Worker(store), Worker(store)
    claim = zombie.take()
    store.reclaim(zombie.id, "killed")
    heir.take()

    assert zombie.end(claim, ended, delay_us=20 * SECOND) is SettleAnswer.FENCED

    row = row_of(store, job_id)
    assert (row.state, row.session_id, row.epoch) == (State.RUNNING, heir.id, 2)


@pytest.mark.slow
@pytest.mark.parametrize("ended", BY_WORKERS)
def test_late_result_is_rejected_after_another_worker_has_finished_the_job(store: Store, ended: Ended):
    job_id = put_new(store)
    zombie, heir = Worker(store), Worker(store)
    claim = zombie.take()
    store.reclaim(zombie.id, "killed")
    heir.end(heir.take(), result='"heir"')

    assert zombie.end(claim, ended, delay_us=20 * SECOND, result='"zombie"') is SettleAnswer.FENCED

    assert row_of(store, job_id).result == '"heir"'


def test_result_is_rejected_if_a_failover_gave_the_job_to_another_worker(store: Store, bed: Bed):
    """A failover that loses commits can issue a claim number twice, but a session id is never reused."""
    job_id = put_new(store)
    before, after = Worker(store), Worker(store)
    claim = before.take()
    bed.rows(f"update relet.running set session_id = {bed.literal(after.id)}")
    assert after.end(claim, result='"after"') is SettleAnswer.ACCEPTED

    for ended in (Ended.SUCCESS, Ended.FAILURE):
        assert before.end(claim, ended, result='"before"') is SettleAnswer.FENCED

    assert row_of(store, job_id).result == '"after"'


def test_result_is_rejected_when_the_worker_sends_it_after_unregistering(store: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.leave()

    assert worker.end(claim) is SettleAnswer.FENCED


def test_worker_can_safely_requeue_its_job_after_unregistering(store: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.leave()

    assert worker.end(claim, Ended.RELEASE) is SettleAnswer.REPLAYED


def test_result_is_accepted_after_the_lease_expired_if_the_job_has_not_been_requeued_yet(store: Store, bed: Bed):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    bed.advance(10_000 * SECOND)

    turned = worker.turn([decide(claim, Ended.SUCCESS)])

    assert (turned.live, turned.answers) == (False, (SettleAnswer.ACCEPTED,))
    assert row_of(store, job_id).state is State.SUCCEEDED


def test_result_is_rejected_as_expired_once_its_job_has_been_deleted(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    settle = decide(worker.take(), Ended.SUCCESS)
    worker.settle(settle)
    bed.advance(10 * SECOND)
    store.prune(SECOND, SECOND, 10)

    assert worker.settle(settle) == (SettleAnswer.EXPIRED,)


def test_result_of_an_unknown_job_is_rejected_as_expired(store: Store):
    put_new(store)
    worker = Worker(store)
    settle = decide(worker.take(), Ended.SUCCESS)

    assert worker.settle(replace(settle, job_id=bytes(16))) == (SettleAnswer.EXPIRED,)


def test_success_stores_result_and_timestamps(store: Store, bed: Bed):
    job_id = put_new(store)
    worker = Worker(store)
    bed.advance(SECOND)
    claim = worker.take()
    bed.advance(2 * SECOND)
    worker.end(claim, result='{"ok": true}')

    row = row_of(store, job_id)

    assert (row.result, row.error, row.worker) == ('{"ok": true}', None, "w")
    assert (row.started_at, row.ended_at) == (BEGINNING + SECOND, BEGINNING + 3 * SECOND)


def test_job_that_succeeds_without_a_result_stores_no_result(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    worker.end(worker.take())

    assert row_of(store, job_id).result is None


def test_failed_job_is_delayed_by_retry_policy(store: Store):
    put_new(store)
    worker = Worker(store)
    worker.fail(worker.take())

    assert store.next_due() == BEGINNING + 10 * SECOND


def test_last_failed_attempt_creates_dead_letter(store: Store, bed: Bed):
    job_id = put_new(store)
    worker = Worker(store)
    for _ in range(3):
        worker.fail(worker.take(), "no luck")
        bed.advance(60 * SECOND)
        worker.renew()
        store.promote(10)

    row = row_of(store, job_id)
    assert (row.state, row.attempt, row.epoch, row.error) == (State.DEAD, 3, 3, "no luck")
    assert bed.rows("select reason from relet.dead") == [(DeadReason.ATTEMPTS,)]
    assert [attempt.outcome for attempt in store.insights.attempts(job_id)] == ["failure"] * 3


def test_job_is_dead_lettered_as_poison_when_it_reaches_the_maximum_number_of_crashes(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    for _ in range(3):
        worker.end(worker.take(), Ended.CRASH, error="killed by signal 9")
        bed.advance(600 * SECOND)
        worker.renew()
        store.promote(10)

    assert bed.rows("select reason, attempt, crashes from relet.dead") == [(DeadReason.POISON, 0, 3)]


def test_job_handed_back_by_its_worker_returns_to_the_front_of_the_queue(store: Store):
    first, *_ = put(store, *news(3))
    worker = Worker(store)
    worker.end(worker.take(), Ended.RELEASE)

    assert worker.take().job_id == first


def test_jobs_handed_back_together_keep_their_order_with_and_without_unique_keys(store: Store):
    jobs = [put_new(store, unique=key) for key in (None, "a", None, "b")]
    worker = Worker(store)
    worker.settle(*(decide(claim, Ended.RELEASE) for claim in reversed(worker.claim())))

    assert [claim.job_id for claim in worker.claim()] == jobs


def test_job_handed_back_by_its_worker_keeps_its_attempt_count(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    worker.fail(worker.take())
    bed.advance(60 * SECOND)
    store.promote(10)
    worker.end(worker.take(), Ended.RELEASE)

    assert worker.take().counters == Counters(attempt=1, releases=1)


def test_snoozing_a_job_does_not_use_up_an_attempt(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    for _ in range(5):
        worker.end(worker.take(), Ended.SNOOZE, delay_us=SECOND)
        bed.advance(SECOND)
        store.promote(10)

    assert worker.take().counters == Counters()


def test_jobs_with_every_kind_of_outcome_can_be_finished_in_one_transaction(store: Store):
    kinds = [*BY_WORKERS, *BY_WORKERS, Ended.SUCCESS, Ended.REJECT]
    put(store, *news(len(kinds) - 2), new(unique="a"), new(unique="b"))
    worker = Worker(store)
    claims = worker.claim(len(kinds))

    answers = worker.settle(
        *[decide(claim, ended, delay_us=20 * SECOND) for claim, ended in zip(claims, kinds, strict=True)]
    )

    assert answers == (SettleAnswer.ACCEPTED,) * len(kinds)
    for claim, ended in zip(claims, kinds, strict=True):
        assert row_of(store, claim.job_id).state is EXPECTED_STATE[ended]


def test_valid_results_are_accepted_even_when_others_in_the_same_transaction_are_rejected(store: Store):
    put(store, *news(6))
    worker, zombie = Worker(store), Worker(store)
    mine, theirs = worker.claim(3), zombie.claim(3)

    answers = worker.settle(
        *[decide(claim, Ended.SUCCESS) for pair in zip(theirs, mine, strict=True) for claim in pair]
    )

    assert answers == (SettleAnswer.FENCED, SettleAnswer.ACCEPTED) * 3


def test_results_of_a_thousand_jobs_can_be_saved_in_one_transaction(store: Store):
    put(store, *news(1_000))
    worker = Worker(store)

    answers = worker.settle(*[decide(claim, Ended.SUCCESS) for claim in worker.claim(1_000)])

    assert answers == (SettleAnswer.ACCEPTED,) * 1_000
    assert store.insights.counts()[State.SUCCEEDED] == 1_000


def test_saving_several_results_returns_one_status_for_each_in_the_order_they_were_sent(store: Store):
    put(store, *news(4))
    worker = Worker(store)
    claims = worker.claim(4)
    done = decide(claims[1], Ended.SUCCESS)
    worker.settle(done)
    settles = [
        decide(claims[0], Ended.FAILURE),
        done,
        decide(claims[2], Ended.SUCCESS),
        replace(decide(claims[3], Ended.SUCCESS), epoch=9),
    ]

    assert worker.settle(*settles) == (
        SettleAnswer.ACCEPTED,
        SettleAnswer.REPLAYED,
        SettleAnswer.ACCEPTED,
        SettleAnswer.FENCED,
    )


def test_first_of_two_conflicting_results_for_the_same_run_is_kept(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.end(claim)

    assert worker.fail(claim) is SettleAnswer.REPLAYED

    assert row_of(store, job_id).state is State.SUCCEEDED


def test_requeued_job_is_still_marked_as_unique(store: Store, bed: Bed):
    put_new(store, unique="k")
    worker = Worker(store)
    worker.fail(worker.take())
    bed.advance(60 * SECOND)
    store.promote(10)

    claim = worker.take()

    assert claim.flags & Flag.UNIQUE
    store.reclaim(worker.id, "killed")
    assert Worker(store).take().flags & Flag.UNIQUE


def test_long_error_with_special_characters_is_stored_intact(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    error = "boom: 'quoted' \"double\" % \\ ; -- \n\t漢字 🚀 " + "x" * 20_000
    worker.end(worker.take(), Ended.REJECT, error=error, stack=error)

    assert row_of(store, job_id).error == error


def test_job_with_a_single_allowed_attempt_is_dead_lettered_on_its_first_failure(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    worker.end(worker.take(), Ended.FAILURE, Policy(max_attempts=1))

    assert row_of(store, job_id).state is State.DEAD
