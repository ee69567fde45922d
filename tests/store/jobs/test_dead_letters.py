"""Retry, resolve, delete, search and mute dead letters."""

from typing import Any
from uuid import UUID

import pytest

from relet.clock import SECOND
from relet.errors import UniqueConflict
from relet.job.job import After, NewBatch, Options, decode_options
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.job.state import State
from relet.rules.monitoring.cause import cause_key
from relet.store.port.rows import DeadFilter, DeadRow
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import IDS, Worker, new, put, put_new


def bury(store: Store, task: str = "t", *, error: str = "broken", queue: str = "default", **fields: Any) -> bytes:
    """Enqueue a job, reject it so that it becomes a dead letter, and return its id."""
    job = new(task, queue=queue, **fields)
    put(store, job)
    worker = Worker(store, tasks=(task,), queues=(queue,))
    assert worker.end(worker.take(), Ended.REJECT, error=error, stack="line 1") is SettleAnswer.ACCEPTED
    return job.id


def letter(store: Store, job_id: bytes) -> DeadRow:
    (found,) = [row for row in store.insights.dead(DeadFilter(resolved=None)) if row.job_id == job_id]
    return found


def test_retried_dead_job_goes_to_the_back_of_the_queue_with_its_counters_reset(store: Store) -> None:
    job_id = bury(store)
    other = put_new(store)
    assert store.retry_dead(job_id, None, "ann") is True
    worker = Worker(store)
    first, second = worker.claim()
    assert [first.job_id, second.job_id] == [other, job_id]
    assert (second.epoch, second.counters, second.args) == (2, (0, 0, 0, 0), "{}")
    assert worker.end(second) is SettleAnswer.ACCEPTED


def test_retrying_a_dead_letter_keeps_its_attempt_history_and_logs_who_retried_it(store: Store) -> None:
    job_id = bury(store)
    store.retry_dead(job_id, None, "ann")
    assert [(row.epoch, row.outcome) for row in store.insights.attempts(job_id)] == [(1, "reject")]
    (line,) = store.insights.logs(job_id, (0, 0), 10)
    assert (line.epoch, line.level, line.message) == (1, "info", "retried from the dead letters by ann")


def test_retry_can_replace_arguments(store: Store) -> None:
    job_id = bury(store, args='{"n":1}')
    store.retry_dead(job_id, '{"n":2}', "ann")
    assert Worker(store).take().args == '{"n":2}'
    (line,) = store.insights.logs(job_id, (0, 0), 10)
    assert line.message == "retried from the dead letters by ann with other arguments"


def test_retrying_a_dead_job_removes_its_dead_letter(bed: Bed, store: Store) -> None:
    job_id = bury(store)
    store.retry_dead(job_id, None, "ann")
    assert store.retry_dead(job_id, None, "ann") is False
    assert bed.rows("select * from relet.dead") == []


def test_retry_returns_false_for_a_job_that_is_not_dead_or_does_not_exist(store: Store) -> None:
    assert store.retry_dead(put_new(store), None, "ann") is False
    assert store.retry_dead(IDS.job(), None, "ann") is False


def test_retrying_a_dead_job_clears_its_old_cancel_request(store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    store.cancel(job_id, "no", "bob", 0)
    worker.bury(claim)
    store.retry_dead(job_id, None, "ann")
    assert worker.take().cancel is None


def test_retried_dead_letter_blocks_duplicates_with_its_unique_key_again(store: Store) -> None:
    job_id = bury(store, unique="k")
    assert store.retry_dead(job_id, None, "ann") is True
    assert put(store, new(unique="k")) == [job_id]
    worker = Worker(store)
    worker.end(worker.take())
    newer = new(unique="k")
    assert put(store, newer) == [newer.id]


def test_retry_raises_conflict_while_another_job_holds_unique_key(bed: Bed, store: Store) -> None:
    job_id = bury(store, unique="k", args='{"n":1}')
    holder = put_new(store, unique="k")
    with pytest.raises(UniqueConflict) as refused:
        store.retry_dead(job_id, '{"n":2}', "ann")
    assert (refused.value.key, refused.value.holder) == ("k", UUID(bytes=holder))
    found = letter(store, job_id)
    assert (found.args, found.resolved) == ('{"n":1}', False)
    assert bed.rows("select job_id from relet.unique_key") == [(holder,)]
    assert store.insights.logs(job_id, (0, 0), 10) == []


def test_dead_letter_can_be_retried_once_the_other_job_with_its_unique_key_is_cancelled(store: Store) -> None:
    job_id = bury(store, unique="k")
    holder = put_new(store, unique="k")
    store.cancel(holder, "", "ann", 0)
    assert store.retry_dead(job_id, None, "ann") is True


def test_resolving_a_dead_letter_records_the_user_the_time_and_the_notes(bed: Bed, store: Store) -> None:
    job_id = bury(store)
    bed.advance(SECOND)
    assert store.resolve_dead(job_id, True, "ann", "refunded") is True
    found = letter(store, job_id)
    assert (found.resolved, found.resolved_at, found.resolved_by, found.notes) == (
        True,
        BEGINNING + SECOND,
        "ann",
        "refunded",
    )


def test_dead_letter_keeps_its_notes_when_it_is_marked_unresolved_again(store: Store) -> None:
    job_id = bury(store)
    store.resolve_dead(job_id, True, "ann", "refunded")
    assert store.resolve_dead(job_id, False, "bob", "") is True
    found = letter(store, job_id)
    assert (found.resolved, found.resolved_at, found.resolved_by, found.notes) == (False, None, None, "refunded")
    store.resolve_dead(job_id, False, "bob", "not refunded")
    assert letter(store, job_id).notes == "not refunded"


def test_resolving_or_deleting_a_dead_letter_returns_false_for_a_job_that_is_not_dead(store: Store) -> None:
    waiting = put_new(store)
    assert store.resolve_dead(waiting, True, "ann", "") is False
    assert store.delete_dead(waiting) is False
    assert store.delete_dead(IDS.job()) is False


def test_deleting_dead_letter_deletes_job_and_history(bed: Bed, store: Store) -> None:
    job_id, other = bury(store), bury(store)
    assert store.delete_dead(job_id) is True
    assert store.insights.job(job_id) is None
    for table in ("dead", "attempt"):
        assert bed.rows(f"select job_id from relet.{table}") == [(other,)]
    assert store.delete_dead(job_id) is False


def test_dead_letter_includes_arguments_error_and_counters(store: Store) -> None:
    job_id = bury(store, error="ValueError: no", args='{"n":1}')
    assert letter(store, job_id) == DeadRow(
        job_id,
        "t",
        "default",
        '{"n":1}',
        "rejected",
        "ValueError: no",
        "line 1",
        1,
        1,
        0,
        BEGINNING,
        False,
        None,
        None,
        None,
        "Reject",
    )


FILTERS = {
    DeadFilter(): "bcd",
    DeadFilter(resolved=None): "abcd",
    DeadFilter(resolved=True): "a",
    DeadFilter(task="u", resolved=None): "c",
    DeadFilter(queue="mail"): "d",
    DeadFilter(reason="rejected"): "bcd",
    DeadFilter(reason="poison"): "",
    DeadFilter(error_like="timed OUT"): "bc",
    DeadFilter(error_like="50%"): "d",
    DeadFilter(error_like="5_%"): "",
    DeadFilter(error_like="a!b"): "d",
    DeadFilter(causes=(cause_key("t", "only 70% of a!b"), cause_key("t", "Timed out"))): "bd",
    DeadFilter(causes=(cause_key("t", "only 70% of a!b"), cause_key("t", "Timed out")), queue="mail"): "d",
    DeadFilter(causes=()): "",
    DeadFilter(failed_after=BEGINNING + 2 * SECOND): "cd",
    DeadFilter(failed_before=BEGINNING + 2 * SECOND, resolved=None): "ab",
    DeadFilter(failed_after=BEGINNING + SECOND, failed_before=BEGINNING + 3 * SECOND, task="t"): "b",
}


def test_filtering_dead_letters_returns_only_those_that_match_every_condition(bed: Bed, store: Store) -> None:
    names = {bury(store): "a"}
    store.resolve_dead(next(iter(names)), True, "ann", "")
    for name, task, queue, error in (
        ("b", "t", "default", "Timed out"),
        ("c", "u", "default", "it TIMED out again"),
        ("d", "t", "mail", "only 50% of a!b"),
    ):
        bed.advance(SECOND)
        names[bury(store, task, queue=queue, error=error)] = name
    pages = {wanted: store.insights.dead(wanted) for wanted in FILTERS}
    assert {wanted: "".join(names[row.job_id] for row in reversed(page)) for wanted, page in pages.items()} == FILTERS
    assert all(store.insights.dead_count(wanted) == len(page) for wanted, page in pages.items())


def test_pagination_is_newest_first_without_gaps_or_duplicates(store: Store) -> None:
    letters = [bury(store) for _ in range(5)]
    seen: list[bytes] = []
    before = None
    while page := store.insights.dead(DeadFilter(before=before, limit=2)):
        assert len(page) <= 2
        seen += [row.job_id for row in page]
        before = seen[-1]
    assert seen == letters[::-1]


def test_dead_letters_are_counted_across_pages_up_to_a_given_maximum(store: Store) -> None:
    for _ in range(4):
        bury(store)
    assert store.insights.dead_count(DeadFilter(limit=1)) == 4
    assert store.insights.dead_count(DeadFilter(), cap=3) == 3


def test_stats_count_dead_and_resolved_jobs_per_queue(store: Store) -> None:
    assert store.insights.dead_stats() == []
    first = bury(store)
    bury(store)
    bury(store, queue="mail")
    store.resolve_dead(first, True, "ann", "")
    assert store.insights.dead_stats() == [("default", 2, 1), ("mail", 1, 0)]


def test_retry_changes_state_from_dead_to_ready(store: Store) -> None:
    job_id = bury(store)
    states = [store.insights.job(job_id)]
    store.retry_dead(job_id, None, "ann")
    states.append(store.insights.job(job_id))
    assert [job.state for job in states if job] == [State.DEAD, State.READY]


def test_job_with_corrupt_options_can_be_retried(bed: Bed, store: Store) -> None:
    job_id = bury(store)
    bed.rows("update relet.job set options = 'nonsense'")
    assert store.retry_dead(job_id, None, "ann") is True
    bed.rows("update relet.job set options = null")


def test_retrying_a_dead_letter_removes_its_deadline_if_that_has_already_passed(store: Store, bed: Bed) -> None:
    job_id = bury(store, options=Options(deadline_us=SECOND, expires_us=SECOND, max_attempts=7))
    bed.advance(5 * SECOND)

    assert store.retry_dead(job_id, None, "ann")

    found = decode_options(Worker(store).take().options)
    assert (found.deadline_us, found.expires_us, found.max_attempts) == (None, None, 7)
    assert found.bound(None, SECOND) is None, "the task's default deadline is removed too"


def test_error_search_does_not_match_redacted_secrets(store: Store) -> None:
    """Otherwise a user who sees only redacted errors could guess a secret one character at a time."""
    with_secret = [bury(store, error=f"login {n}: password=hunter{n} was refused") for n in range(3)]
    plain = bury(store, error="hunter2 is not at home")

    def found(text: str) -> list[bytes]:
        rows = list[DeadRow]()
        while page := store.insights.dead(
            DeadFilter(error_like=text, limit=2, before=rows[-1].job_id if rows else None)
        ):
            rows += page
        assert store.insights.dead_count(DeadFilter(error_like=text)) == len(rows)
        return [row.job_id for row in rows]

    assert found("HUNTER2") == [plain]
    assert found("hunter1") == []
    assert found("Was Refused") == with_secret[::-1]
    assert found("login 2") == [with_secret[2]]


# ── muted causes ──────────────────────────────────────────────────────────────────────────────────────────────────────
def unresolved(store: Store) -> set[bytes]:
    return {row.job_id for row in store.insights.dead(DeadFilter(resolved=False))}


def test_muting_an_error_marks_existing_and_future_dead_letters_with_that_error_as_resolved(
    store: Store, bed: Bed
) -> None:
    known = [bury(store, error=f"no route to host {n}") for n in range(3)]
    other, elsewhere = bury(store), bury(store, "u", error="no route to host 4")
    assert store.mute(cause_key("t", "no route to host 7"), "ann", "a ticket is open") == 3
    assert unresolved(store) == {other, elsewhere}
    found = letter(store, known[0])
    assert (found.resolved, found.resolved_by, found.notes) == (True, "ann", "muted: a ticket is open")
    bed.advance(SECOND)
    since = store.now()
    later = bury(store, error="no route to host 5")
    assert later in unresolved(store)
    assert store.resolve_muted(since + 1) == 0
    assert store.resolve_muted(since) == 1
    assert unresolved(store) == {other, elsewhere}
    (muted,) = store.insights.muted()
    assert (muted.task, muted.line, muted.jobs, muted.last_at) == ("t", "no route to host #", 4, since)


def test_new_dead_letters_stay_unresolved_after_their_error_is_unmuted(store: Store) -> None:
    cause = cause_key("t", "broken")
    assert store.mute(cause, "ann", "") is None
    bury(store)
    assert store.mute(cause, "ann", "") == 1
    assert store.mute(cause, "bob", "still so") == 0
    assert [(row.muted_by, row.notes, row.line) for row in store.insights.muted()] == [("bob", "still so", "broken")]
    assert store.unmute(cause) == 0
    assert store.unmute(cause) is None
    again = bury(store)
    assert store.resolve_muted(0) == 0
    assert unresolved(store) == {again}


def test_unmuting_an_error_does_not_reopen_manually_resolved_dead_letters(bed: Bed, store: Store) -> None:
    by_hand = bury(store, error="no disk")
    assert store.resolve_dead(by_hand, True, "ann", "replaced")
    bed.advance(SECOND)
    at_once, other = bury(store, error="no disk"), bury(store, error="no route")
    for error in ("no disk", "no route"):
        assert store.mute(cause_key("t", error), "ann", "") == 1
    later = bury(store, error="no disk")
    assert store.resolve_muted(0) == 1
    assert store.unmute(cause_key("t", "no disk"), reopen=True) == 2
    assert unresolved(store) == {at_once, later}
    assert store.insights.dead_letter(other).resolved


def test_bulk_retry_skips_jobs_whose_unique_key_is_taken(store: Store) -> None:
    ids = [bury(store) for _ in range(3)]
    taken, free, twin = (bury(store, unique=key) for key in ("a", "b", "b"))
    holder = put_new(store, unique="a")
    batch = IDS.job()
    member = new(options=Options(batch=batch.hex()))
    store.enqueue([member], [NewBatch(batch)])
    worker = Worker(store)
    for claim in worker.claim():
        if claim.job_id == member.id:
            worker.end(claim, Ended.REJECT)
        else:
            worker.end(claim, Ended.RELEASE)
    back = store.retry_many_dead([*ids, taken, free, twin, member.id, IDS.job()], "ann")
    assert sorted(back) == sorted([*ids, free, member.id])
    assert {row.job_id for row in store.insights.dead(DeadFilter())} == {taken, twin}
    assert sorted(claim.job_id for claim in worker.claim()) == sorted([*back, holder])


def test_dependent_job_runs_after_a_successful_bulk_retry_of_its_dead_parent(store: Store) -> None:
    parent = bury(store)
    child = new(after=(After(parent, hold=True),))
    put(store, child)
    assert store.retry_many_dead([parent, bury(store)], "ann")
    worker = Worker(store)
    for claim in worker.claim():
        worker.end(claim)
    assert [claim.job_id for claim in worker.claim()] == [child.id]


def test_unmuting_one_error_leaves_a_different_error_muted(store: Store) -> None:
    for error in ("no disk", "no route"):
        bury(store, error=error)
        assert store.mute(cause_key("t", error), "ann", "") == 1
    assert store.unmute(cause_key("t", "no disk")) == 0
    unmuted, muted = bury(store, error="no disk"), bury(store, error="no route")
    assert store.resolve_muted(0) == 1
    assert (unmuted in unresolved(store), muted in unresolved(store)) == (True, False)
    assert [(row.line, row.jobs) for row in store.insights.muted()] == [("no route", 2)]
