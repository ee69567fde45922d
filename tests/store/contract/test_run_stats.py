"""Run statistics: how the counts from workers are summed, and how long they are kept."""

from collections.abc import Mapping
from random import Random

from relet.clock import DAY, HOUR, SECOND
from relet.job.job import After, Claim
from relet.job.outcome import Ended, Outcome
from relet.job.settlement import Policy, Settle, SettleAnswer, settle
from relet.rules.monitoring.run_stats import COLUMNS, EXCUSED_INDEX, RUN, RUN_US, RunResult, counter_index
from relet.runtime.clock import MINUTE
from relet.store.jobs.recovery import TOO_MANY_SUSPICIONS
from relet.store.port.metrics import PendingStats
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates
from tests.store.beds import Bed
from tests.store.helpers import LEASE_US, Worker, new, news, put, put_new
from tests.support.purge import purge_queue

NO_EVENTS: Mapping[str, int] = {}


def counted(**numbers: int) -> list[int]:
    row = dict.fromkeys(COLUMNS, 0) | numbers
    return [row[column] for column in COLUMNS]


def add_stats(store: Store, queue: str = "default", task: str = "t", **numbers: int) -> None:
    store.add_run_stats(PendingStats({(queue, task): counted(**numbers)}, NO_EVENTS))


def test_stats_are_added_to_minute_hour_and_all_time_totals(store: Store, bed: Bed) -> None:
    add_stats(store, succeeded=2, run_us=30, run_3=2)
    add_stats(store, succeeded=1, dead=1)
    bed.advance(MINUTE)
    add_stats(store, succeeded=5)
    (ever,) = store.insights.run_stats_totals()
    assert (ever.queue, ever.task) == ("default", "t")
    assert (ever.figure.of(RunResult.SUCCEEDED), ever.figure.of(RunResult.DEAD)) == (8, 1)
    assert (ever.figure.counts[RUN_US], ever.figure.counts[RUN + 3]) == (30, 2)
    minutes = store.insights.run_stats_series(store.now() - HOUR, MINUTE)
    assert [point.figure.of(RunResult.SUCCEEDED) for point in minutes] == [3, 5]
    assert [point.at % MINUTE for point in minutes] == [0, 0]
    hours = store.insights.run_stats_series(store.now() - DAY, HOUR)
    assert sum(point.figure.of(RunResult.SUCCEEDED) for point in hours) == 8
    assert all(point.at % HOUR == 0 for point in hours)


def test_every_stats_column_is_stored_and_read_back_correctly(store: Store) -> None:
    store.add_run_stats(PendingStats({("q", "t"): range(1, len(COLUMNS) + 1)}, NO_EVENTS))
    store.add_run_stats(PendingStats({("q", "t"): range(1, len(COLUMNS) + 1)}, NO_EVENTS))
    (ever,) = store.insights.run_stats_totals()
    assert ever.figure.counts == (*(2 * n for n in range(1, len(COLUMNS) - 1)), len(COLUMNS) - 1, len(COLUMNS)), (
        "the longest times are not added"
    )
    (point,) = store.insights.run_stats_series(0, HOUR)
    assert point.figure == ever.figure


def test_stats_are_kept_per_queue_and_task_and_can_be_summed(store: Store) -> None:
    add_stats(store, "mail", "send", succeeded=1)
    add_stats(store, "mail", "sort", succeeded=2)
    add_stats(store, "site", "send", succeeded=4)
    assert [(row.queue, row.task, row.figure.of(RunResult.SUCCEEDED)) for row in store.insights.run_stats_totals()] == [
        ("mail", "send", 1),
        ("mail", "sort", 2),
        ("site", "send", 4),
    ]
    assert len(store.insights.run_stats_totals(queue="mail")) == 2
    for queue, task, many in (("", "", 7), ("mail", "", 3), ("", "send", 5), ("site", "sort", 0)):
        points = store.insights.run_stats_series(0, MINUTE, queue, task)
        assert sum(point.figure.of(RunResult.SUCCEEDED) for point in points) == many


def test_time_series_can_be_grouped_into_intervals_of_several_minutes(store: Store, bed: Bed) -> None:
    for _ in range(10):
        add_stats(store, failed=1)
        bed.advance(MINUTE)
    points = store.insights.run_stats_series(store.now() - HOUR, 5 * MINUTE)
    assert sum(point.figure.of(RunResult.FAILED) for point in points) == 10
    assert len(points) <= 3
    assert all(point.at % (5 * MINUTE) == 0 for point in points)


def test_totals_since_given_time_exclude_older_stats(store: Store, bed: Bed) -> None:
    add_stats(store, succeeded=1)
    bed.advance(10 * MINUTE)
    add_stats(store, succeeded=2)
    (recent,) = store.insights.run_stats_totals(store.now() - 5 * MINUTE)
    assert recent.figure.of(RunResult.SUCCEEDED) == 2
    (both,) = store.insights.run_stats_totals(store.now() - 20 * HOUR)
    assert both.figure.of(RunResult.SUCCEEDED) == 3


def test_prune_deletes_per_minute_stats_first_and_hourly_stats_later_but_keeps_totals(store: Store, bed: Bed) -> None:
    add_stats(store, succeeded=1)
    bed.advance(7 * HOUR)
    store.prune(DAY, DAY, 10)
    assert store.insights.run_stats_series(0, MINUTE) == []
    assert len(store.insights.run_stats_series(0, HOUR)) == 1
    bed.advance(40 * DAY)
    store.prune(DAY, DAY, 10)
    assert store.insights.run_stats_series(0, HOUR) == []
    (ever,) = store.insights.run_stats_totals()
    assert ever.figure.of(RunResult.SUCCEEDED) == 1


def test_event_counters_with_the_same_name_are_added_up(store: Store) -> None:
    store.add_run_stats(PendingStats({}, {"job.fenced": 2}))
    store.add_run_stats(PendingStats({}, {"job.fenced": 1, "lease.renewed": 5}))
    assert store.insights.event_counts() == {"job.fenced": 3, "lease.renewed": 5}


def test_only_one_worker_records_the_queue_depths_in_each_interval(store: Store, other: Store, bed: Bed) -> None:
    worker = Worker(store)
    put(store, *news(3), new(queue="mail"), new(delay_us=HOUR))
    worker.claim(1)
    bed.advance(7 * SECOND)
    assert store.record_depths(5 * SECOND)
    assert not other.record_depths(5 * SECOND)
    rows = {row.queue: row for row in store.insights.depths(0)}
    assert rows["default"][2:] == (2, 1, 1, 0, 0, 7 * SECOND)
    assert rows["mail"].ready == 1
    assert [row.queue for row in store.insights.depths(0, "mail")] == ["mail"]


def test_last_queue_depth_sample_of_each_minute_is_kept_for_a_day(store: Store, other: Store, bed: Bed) -> None:
    bed.advance(MINUTE - store.now() % MINUTE)
    assert store.record_depths(5 * SECOND)
    put(store, *news(2))
    bed.advance(5 * SECOND)
    assert other.record_depths(5 * SECOND)
    put(store, *news(2))
    bed.advance(5 * SECOND)
    assert store.record_depths(5 * SECOND)
    (row,) = store.insights.depths(0)
    assert (row.at % MINUTE, row.ready) == (0, 4)
    bed.advance(DAY + MINUTE)
    store.prune(DAY, DAY, 10)
    assert store.insights.depths(0) == []


def test_large_backlog_of_scheduled_jobs_is_recounted_only_once_per_minute(store: Store, bed: Bed) -> None:
    bed.advance(MINUTE - store.now() % MINUTE)
    for _ in range(3):
        put(store, *news(2, delay_us=HOUR))
        assert store.record_depths(5 * SECOND, cap=20)
        bed.advance(30 * SECOND)
    assert [row.scheduled for row in store.insights.depths(0)] == [2, 6]


def test_queue_depth_sampling_continues_after_the_clock_is_set_back(store: Store, bed: Bed) -> None:
    assert store.record_depths(5 * SECOND)
    bed.jump(-HOUR)
    assert store.record_depths(5 * SECOND)


def test_claimed_job_includes_the_time_at_which_it_became_ready(store: Store, bed: Bed) -> None:
    worker = Worker(store)
    put(store, new(), new(delay_us=10 * SECOND))
    began = store.now()
    bed.advance(2 * SECOND)
    now = worker.take()
    assert (now.ready_at, now.claimed_at) == (began, began + 2 * SECOND)
    bed.advance(10 * SECOND)
    store.promote(10)
    bed.advance(SECOND)
    later = worker.take()
    assert later.claimed_at - later.ready_at == SECOND, "a delayed job's wait starts when it becomes ready"


def test_successful_runs_are_counted_in_the_succeeded_column_of_the_stats() -> None:
    assert COLUMNS[counter_index(RunResult.SUCCEEDED)] == "succeeded"


def cancelled_and_dead(store: Store) -> dict[tuple[str, str], tuple[int, int]]:
    """Return the numbers of cancelled and dead jobs, by queue and task."""
    sums = store.insights.run_stats_totals()
    return {(row.queue, row.task): (row.figure.of(RunResult.CANCELLED), row.figure.of(RunResult.DEAD)) for row in sums}


def test_jobs_cancelled_before_they_start_are_counted_once_in_the_stats(store: Store, bed: Bed) -> None:
    ready, late, parent = new("ready"), new("late", delay_us=DAY), new("parent")
    child = new("child", after=(After(parent.id),))
    held, newer = (new("held", unique="k", on_conflict="replace") for _ in "ab")
    put(store, ready, late, parent, child, held, *news(3, task="many", queue="purged"))
    put(store, newer)
    for job in (ready, late, parent):
        store.cancel(job.id, "not needed", "ann", 0)
    assert purge_queue(store, "purged", "ann", 100) == 3

    assert cancelled_and_dead(store) == {}
    assert store.count_ends(2) == 2
    assert store.count_ends(100) == 6
    assert store.count_ends(100) == 0
    alone = {("default", name): (1, 0) for name in ("ready", "late", "parent", "child", "held")}
    assert cancelled_and_dead(store) == {**alone, ("purged", "many"): (3, 0)}


def test_stats_count_jobs_that_are_dead_lettered_or_cancelled_when_their_worker_dies(store: Store, bed: Bed) -> None:
    put(store, new())
    for _ in range(TOO_MANY_SUSPICIONS):
        Worker(store).take()
        bed.advance(LEASE_US)
        store.reclaim_expired()
    asked = put(store, new("asked"))[0]
    Worker(store, tasks=["asked"]).take()
    store.cancel(asked, "", "ann", 0)
    bed.advance(LEASE_US)
    store.reclaim_expired()

    assert store.count_ends(100) == TOO_MANY_SUSPICIONS + 1
    assert cancelled_and_dead(store) == {("default", "t"): (0, 1), ("default", "asked"): (1, 0)}
    released = sum(row.figure.of(RunResult.RELEASED) for row in store.insights.run_stats_totals())
    assert released == TOO_MANY_SUSPICIONS - 1, "runs that were lost with their workers"


# ── Runs that are counted in the settle transaction ──
def counted_settle(claim: Claim, how: Ended = Ended.SUCCESS) -> Settle:
    return settle(claim, Outcome(how), Policy(), Random(1), (claim.queue, claim.task, 0, 5))


def result_counts(store: Store) -> dict[RunResult, int]:
    """Return the all-time number of runs for each result."""
    sums = store.insights.run_stats_totals()
    return {one: n for one in RunResult if (n := sum(row.figure.of(one) for row in sums))}


def test_finished_runs_are_counted_even_if_the_worker_dies_before_sending_its_stats(store: Store, other: Store) -> None:
    """The worker never reports these runs separately, so the settle transaction has to count them."""
    put(store, *(new() for _ in range(5)))
    worker = Worker(store)
    claims = worker.claim(5)
    worker.turn([counted_settle(claim) for claim in claims[:3]])
    worker.turn([counted_settle(claims[3], Ended.REJECT)])
    assert result_counts(other) == {RunResult.SUCCEEDED: 3, RunResult.DEAD: 1}
    assert other.count_ends(100) == 2
    assert result_counts(other) == {RunResult.SUCCEEDED: 3, RunResult.DEAD: 1}, (
        "summing the counts does not change the totals"
    )
    assert other.count_ends(100) == 0
    (row,) = other.insights.run_stats_totals()
    assert (row.figure.errors, row.figure.counts[EXCUSED_INDEX]) == (1, 1)


def test_run_statistics_ignore_duplicate_and_rejected_results(store: Store, bed: Bed) -> None:
    put(store, *(new() for _ in range(3)))
    worker = Worker(store)
    first, second, third = worker.claim(3)
    worker.turn([counted_settle(first)])
    again = worker.turn([counted_settle(first), counted_settle(second)])
    assert again.answers == (SettleAnswer.REPLAYED, SettleAnswer.ACCEPTED)
    assert result_counts(store) == {RunResult.SUCCEEDED: 2}
    store.end_session(worker.id, "cut off")
    late = worker.turn([counted_settle(third)])
    assert late.answers == (SettleAnswer.FENCED,)
    assert result_counts(store) == {RunResult.SUCCEEDED: 2}


def test_statistics_count_each_task_separately_when_results_are_saved_together(store: Store) -> None:
    put(store, new(), new(), new(task="u"))
    worker = Worker(store, tasks=["t", "u"])
    worker.turn([counted_settle(claim) for claim in worker.claim(3)])
    add_stats(store, succeeded=0, run_us=15, run_0=2)
    found = {row.task: row.figure for row in store.insights.run_stats_totals()}
    assert {task: figure.of(RunResult.SUCCEEDED) for task, figure in found.items()} == {"t": 2, "u": 1}
    assert found["t"].run.count == 2


def test_statistics_count_a_job_whose_result_commits_together_with_application_writes(store: Store) -> None:
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    assert store.begin_effects(worker.id).settle(counted_settle(claim), JobUpdates()) is SettleAnswer.ACCEPTED
    assert result_counts(store) == {RunResult.SUCCEEDED: 1}
