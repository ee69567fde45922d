"""A backfill creates one job for each past due time of a schedule, however often it is requested."""

from typing import Any

import pytest

from relet.clock import HOUR, SECOND
from relet.errors import NotFound, Refused, UsageError
from relet.job.state import State
from relet.rules.schedules.schedule import Mode
from relet.store.port.store import Store
from relet.store.port.values import BackfillResult
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_schedules import MINUTE, declare, fire, fired, manual_worker, row, run, schedule, state
from tests.store.helpers import IDS


def backfill(store: Store, start_at: int, end_at: int, *, name: str = "report", limit: int = 1_000) -> BackfillResult:
    return store.backfill_schedule(name, start_at, end_at, "ann", IDS.jobs, limit)


def dues(made: BackfillResult) -> list[int]:
    return [firing.due_at for firing in made.fired]


@pytest.mark.slow
def test_a_backfill_creates_one_job_per_missed_run_even_if_it_is_requested_twice(store: Store, other: Store, bed: Bed):
    declare(store, schedule(every=3600, overlap="allow"))
    fire(store)
    bed.advance(5 * HOUR)
    fire(store)
    made = backfill(store, BEGINNING, BEGINNING + 5 * HOUR)
    assert (dues(made), made.had, made.next_at) == ([BEGINNING + n * HOUR for n in (1, 2, 3, 4)], 1, None)
    assert backfill(other, BEGINNING, BEGINNING + 5 * HOUR) == BackfillResult((), 5, None)
    assert len(manual_worker(store).claim()) == 6
    causes = {found.due_at: found.cause for found in store.insights.firings("report")}
    assert causes[BEGINNING + HOUR] == "made up for by ann"
    assert causes[BEGINNING + 5 * HOUR] == "due"


def test_backfilling_a_skipped_run_lowers_the_count_of_missed_runs_of_the_schedule(store: Store, bed: Bed):
    declare(store, schedule())
    worker = manual_worker(store)
    fire(store)
    for _ in range(2):
        bed.advance(MINUTE)
        fire(store)
    run(store, worker)
    assert row(store).progress.missed == 2
    assert dues(backfill(store, BEGINNING, BEGINNING + 2 * MINUTE)) == [BEGINNING + MINUTE]
    assert row(store).progress.missed == 1
    assert [found.job_id is None for found in store.insights.firings("report")] == [True, False, False]


def test_backfilled_jobs_run_one_at_a_time_when_the_schedule_forbids_overlapping_runs(store: Store, bed: Bed):
    declare(store, schedule(every=3600))
    worker = manual_worker(store)
    fire(store)
    claim = worker.take()
    bed.advance(4 * HOUR)
    store.pause_schedule("report", "ann", "")
    made = backfill(store, BEGINNING, BEGINNING + 4 * HOUR)
    assert {state(store, firing.job_id) for firing in made.fired} == {State.WAITING}
    worker.end(claim)
    assert [run(store, worker) for _ in made.fired] == [firing.job_id for firing in made.fired]


def test_a_backfill_that_reaches_its_job_limit_returns_the_time_from_which_to_continue(store: Store, bed: Bed):
    declare(store, schedule(every=3600, overlap="allow"))
    store.pause_schedule("report", "ann", "")
    bed.advance(10 * HOUR)
    due = tuple(BEGINNING + hour * HOUR for hour in range(8))
    assert store.preview_backfill("report", BEGINNING, BEGINNING + 8 * HOUR) == (due, 0, None)
    assert store.preview_backfill("report", BEGINNING, BEGINNING + 8 * HOUR, 5) == (due[:5], 0, BEGINNING + 5 * HOUR)
    assert store.insights.firings("report") == []
    made = backfill(store, BEGINNING, BEGINNING + 8 * HOUR, limit=5)
    assert (len(made.fired), made.next_at) == (5, BEGINNING + 5 * HOUR)
    rest = backfill(store, BEGINNING + 5 * HOUR, BEGINNING + 8 * HOUR, limit=5)
    assert (len(rest.fired), rest.next_at) == (3, None)


@pytest.mark.slow
def test_large_backfill_is_split_across_several_calls(store: Store, bed: Bed):
    declare(store, schedule(every=1, overlap="allow"))
    store.pause_schedule("report", "ann", "")
    bed.advance(4 * HOUR)
    end_at = BEGINNING + 4 * HOUR
    at: int | None = BEGINNING
    steps: list[int] = []
    while at is not None:
        made = backfill(store, at, end_at)
        steps.append(len(made.fired))
        at = made.next_at
    assert (sum(steps), max(steps)) == (4 * 3600, 1_000)
    again = backfill(store, BEGINNING, end_at)
    assert (again.fired, again.had, again.next_at) == ((), 10_000, BEGINNING + 9_999 * SECOND + 1)


def test_the_scheduler_does_not_repeat_a_run_that_was_already_backfilled(store: Store, bed: Bed):
    declare(store, schedule(overlap="allow"))
    fire(store)
    bed.advance(MINUTE + 1)
    assert dues(backfill(store, BEGINNING, store.now())) == [BEGINNING + MINUTE]
    look = fire(store)
    assert (look.fired, look.passed) == ((), ())
    bed.advance(MINUTE)
    assert fired(fire(store)) == ["report"]


def test_backfill_takes_over_a_run_that_was_still_waiting_for_another_schedule(store: Store, bed: Bed):
    declare(store, schedule("fetch", queue="f", mode=Mode.TRIGGERED), schedule(depends_on=("fetch",)))
    bed.advance(1)
    assert fire(store).fired == ()
    assert row(store).progress.pending_at == BEGINNING
    assert dues(backfill(store, BEGINNING, BEGINNING + 1)) == [BEGINNING]
    run(store, manual_worker(store))
    store.trigger_schedule("fetch", "ann", IDS.job())
    run(store, manual_worker(store, queues=["f"]))
    assert fire(store).fired == ()
    assert row(store).progress.pending_at is None


@pytest.mark.parametrize(
    ("fields", "start", "end", "message"),
    [
        ({}, 0, 10 * MINUTE, "must not end in the future"),
        ({}, MINUTE, MINUTE, "must start before it ends"),
        ({"mode": Mode.TRIGGERED}, 0, MINUTE, "cannot be backfilled.*its mode is triggered"),
    ],
)
def test_invalid_backfill_is_rejected(
    store: Store, bed: Bed, fields: dict[str, Any], start: int, end: int, message: str
):
    declare(store, schedule(**fields))
    bed.advance(MINUTE)
    with pytest.raises(UsageError, match=message):
        backfill(store, BEGINNING + start, BEGINNING + end)
    with pytest.raises(UsageError, match=message):
        store.preview_backfill("report", BEGINNING + start, BEGINNING + end)
    with pytest.raises(NotFound, match="no schedule 'nobody'"):
        backfill(store, BEGINNING, BEGINNING + 1, name="nobody")


def test_backfill_is_refused_for_disabled_schedule_or_closed_queue(store: Store, bed: Bed):
    declare(store, schedule(queue="q"))
    bed.advance(MINUTE)
    store.close_queue("q", "ann", "")
    with pytest.raises(Refused):
        backfill(store, BEGINNING, BEGINNING + MINUTE)
    assert store.insights.firings("report") == []
    store.resume_queue("q")
    store.disable_schedule("report", "ann", "enough")
    with pytest.raises(Refused, match="disabled by ann: enough"):
        backfill(store, BEGINNING, BEGINNING + MINUTE)


@pytest.mark.parametrize(("overlap", "behind"), [("skip", 1), ("queue", 2)])
def test_regular_runs_of_a_schedule_wait_until_its_backfilled_jobs_have_finished(
    store: Store, bed: Bed, overlap: Any, behind: int
):
    declare(store, schedule(every=3600, catchup="skip", overlap=overlap))
    worker = manual_worker(store)
    fire(store)
    run(store, worker)
    bed.advance(3 * HOUR + 2 * MINUTE)
    fire(store)
    made = backfill(store, BEGINNING, BEGINNING + 3 * HOUR + 1)
    claim = worker.take()
    going: list[bytes] = []
    for _ in range(3):
        bed.advance(HOUR - 2 * MINUTE if not going else HOUR)
        going += [firing.job_id for firing in fire(store).fired]
    assert len(going) == behind
    assert {state(store, job_id) for job_id in going} == {State.WAITING}
    assert row(store).making_up == len(made.fired) == 3
    worker.end(claim)
    rest = [firing.job_id for firing in made.fired[1:]]
    assert [run(store, worker) for _ in range(2 + behind)] == [*rest, *going]
    assert [row(store).making_up, row(store).successes] == [0, 4 + behind]


@pytest.mark.parametrize("how", ["paused", "disabled"])
def test_pausing_or_disabling_a_schedule_discards_its_pending_run(store: Store, bed: Bed, how: str):
    declare(store, schedule("fetch", queue="f", mode=Mode.TRIGGERED), schedule(every="1h", depends_on=("fetch",)))
    bed.advance(1)
    assert fire(store).fired == ()
    assert (store.pause_schedule if how == "paused" else store.disable_schedule)("report", "ann", "")
    store.trigger_schedule("fetch", "ann", IDS.job())
    run(store, manual_worker(store, queues=["f"]))

    assert (store.resume_schedule if how == "paused" else store.enable_schedule)("report")
    assert fire(store).fired == ()
    bed.advance(HOUR)
    assert fired(fire(store)) == ["report"]
