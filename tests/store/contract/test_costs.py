"""The costs of a run are summed exactly once, in the transaction that records them, whatever the run's outcome."""

import json
from typing import Any

from relet.clock import DAY, SECOND
from relet.job.job import Claim, Options
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.rules.costs.costs import ONE
from relet.runtime.clock import HOUR
from relet.store.metrics.costs import ALL_TIME
from relet.store.port.metrics import CostFilter, CostRow
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, JobUsage
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import Worker, decide, new, put, put_new

TODAY = BEGINNING - BEGINNING % DAY


def cost_updates(
    claim: Claim, *amounts: str, unit: str = "USD", kind: str = "cost", details: str | None = None
) -> JobUpdates:
    """Build job updates that report these amounts for the claimed job, numbered from 0."""
    return JobUpdates(
        usage=[JobUsage(claim.job_id, claim.epoch, n, kind, amount, unit, details) for n, amount in enumerate(amounts)]
    )


def spent(store: Store, step_us: int = DAY, **wanted: Any) -> list[CostRow]:
    """Return the cost totals over the whole period of the test."""
    return store.insights.spent(CostFilter(step_us, 0, BEGINNING + 1000 * DAY, **wanted))


def dollars(store: Store, step_us: int = DAY, **wanted: Any) -> float:
    """Return the total cost in US dollars."""
    return sum(row.total for row in spent(store, step_us, **wanted) if row.unit == "USD") / ONE


def test_costs_are_summed_by_utc_hour_and_day(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store, lease_us=DAY)
    claim = worker.take()
    hour = BEGINNING - BEGINNING % HOUR

    worker.turn(updates=cost_updates(claim, "0.10", "0.000000000001"))
    bed.advance(TODAY + DAY - 1 - BEGINNING)
    worker.turn(updates=cost_updates(claim, "0", "0", "0.20"))
    bed.advance(1)
    worker.turn(updates=cost_updates(claim, "0", "0", "0", "0.40"))

    days = [(row.at, row.total) for row in spent(store, by=["at"])]
    hours = [(row.at, row.total) for row in spent(store, HOUR, by=["at"])]
    assert days == [(TODAY, 3 * ONE // 10 + 1), (TODAY + DAY, 2 * ONE // 5)]
    assert hours == [(hour, ONE // 10 + 1), (hour + HOUR, ONE // 5), (hour + 2 * HOUR, 2 * ONE // 5)]
    assert spent(store)[0].total == 7 * ONE // 10 + 1


def test_repeated_cost_report_is_counted_once(store: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()

    for _ in range(3):
        worker.turn(updates=cost_updates(claim, "1", "2"))

    assert dollars(store) == dollars(store, HOUR) == 3


def running_total(claim: Claim, amount: str) -> JobUpdates:
    return JobUpdates(usage=[JobUsage(claim.job_id, claim.epoch, 0, "cost", amount, "USD", None, added="1")])


def test_running_total_counts_its_highest_amount_once(store: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()

    for amount in ("2", "9", "9", "10", "3"):
        worker.turn(updates=running_total(claim, amount))
    Worker(store).turn(updates=running_total(claim, "50"))

    assert dollars(store) == dollars(store, HOUR) == 10
    assert [entry.amount for entry in store.insights.usage(claim.job_id)] == ["10"]


def test_cost_report_that_repeats_an_earlier_entry_adds_only_the_new_entry(store: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.turn(updates=cost_updates(claim, "1"))

    worker.turn([decide(claim, Ended.SUCCESS)], cost_updates(claim, "1", "2"))

    assert dollars(store) == 3


def test_fractional_costs_add_up_without_rounding_errors(store: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    for n in range(1, 5):
        worker.turn(updates=cost_updates(claim, *["0.999999999999"] * n))

    assert spent(store)[0].total == spent(store, HOUR)[0].total == 4 * ONE - 4


def test_costs_of_failed_attempts_are_counted(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.turn([decide(claim, Ended.FAILURE, error="broken")], cost_updates(claim, "1"))
    bed.advance(20 * SECOND)
    store.promote(10)
    again = worker.take()

    worker.turn([decide(again, Ended.SUCCESS)], cost_updates(again, "2"))

    assert dollars(store) == 3


def test_costs_that_a_worker_reports_after_losing_its_job_are_not_counted(store: Store):
    put_new(store)
    worker, heir = Worker(store), Worker(store)
    claim = worker.take()
    worker.turn(updates=cost_updates(claim, "1"))
    store.reclaim(worker.id, "killed")

    worker.turn([decide(claim, Ended.SUCCESS)], cost_updates(claim, "1", "5"))
    again = heir.take()
    heir.turn([decide(again, Ended.SUCCESS)], cost_updates(again, "2"))

    assert dollars(store) == 3


def test_cost_is_not_counted_twice_when_both_task_and_worker_save_it(store: Store, other: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()

    effects = other.begin_effects(worker.id)
    assert effects.settle(decide(claim, Ended.SUCCESS), cost_updates(claim, "1")) is SettleAnswer.ACCEPTED
    worker.turn(updates=cost_updates(claim, "1"))

    assert dollars(store) == 1


def test_task_cannot_commit_costs_after_its_worker_loses_the_lease(store: Store, other: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    effects = other.begin_effects(worker.id)
    effects.roll_back()
    store.reclaim(worker.id, "killed")

    assert (
        other.begin_effects(worker.id).settle(decide(claim, Ended.SUCCESS), cost_updates(claim, "1"))
        is SettleAnswer.FENCED
    )

    assert spent(store) == []


def test_costs_are_grouped_by_queue_task_model_tenant_and_kind(store: Store):
    put_new(store, options=Options(tags={"tenant": "acme"}))
    put_new(store, "u", queue="other", options=Options(fair="bolt"))
    worker = Worker(store, tasks=("t", "u"), queues=("default", "other"))
    for claim in worker.claim():
        worker.turn(updates=cost_updates(claim, "1", details='{"model": "haiku"}'))
        worker.turn(updates=JobUpdates(usage=[JobUsage(claim.job_id, 1, 7, "pages", "4", "", None)]))

    found = spent(store, by=["queue", "task", "model", "tenant", "kind"])

    assert found == [
        CostRow(0, "default", "t", "", "acme", "pages", "pages", 4 * ONE),
        CostRow(0, "default", "t", "haiku", "acme", "cost", "USD", ONE),
        CostRow(0, "other", "u", "", "bolt", "pages", "pages", 4 * ONE),
        CostRow(0, "other", "u", "haiku", "bolt", "cost", "USD", ONE),
    ]
    assert dollars(store) == 2
    assert dollars(store, tenant="acme") == dollars(store, queue="other") == dollars(store, task="u") == 1
    assert dollars(store, model="haiku") == 2
    assert dollars(store, model="opus") == 0


def test_invalid_cost_amounts_are_stored_and_do_not_prevent_the_job_from_finishing(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()

    hostile = cost_updates(claim, "nan", "1e400", "-1", "a lot", "1e15", "0.1" + "0" * 29 + "1", "1")
    turned = worker.turn([decide(claim, Ended.SUCCESS)], hostile)

    assert turned.answers == (SettleAnswer.ACCEPTED,)
    assert len(store.insights.usage(job_id)) == 7
    assert spent(store)[0].total == (10**15 + 1) * ONE + ONE // 10


def test_a_cost_total_that_overflows_does_not_prevent_the_job_from_finishing(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.turn(updates=cost_updates(claim, "1"))
    bed.rows("update relet.spend set whole = 9223372036854775807")

    assert worker.turn([decide(claim, Ended.SUCCESS)], cost_updates(claim, "1", "1e15")).answers == (
        SettleAnswer.ACCEPTED,
    )


def test_costs_are_counted_for_job_with_unreadable_options(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    bed.rows("""update relet.job set options = '{"tags": 5}'""")

    worker.turn(updates=cost_updates(claim, "1"))

    assert dollars(store) == 1


def test_cost_totals_outlive_their_jobs_but_are_eventually_deleted(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.turn([decide(claim, Ended.SUCCESS)], cost_updates(claim, "1"))
    worker.leave()

    bed.advance(36 * DAY)
    store.prune(DAY, DAY, 100)
    assert (dollars(store), dollars(store, HOUR)) == (1, 0)

    bed.advance(400 * DAY)
    store.prune(DAY, DAY, 100)
    assert dollars(store) == 0


def test_the_sql_view_of_costs_shows_daily_totals(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.turn(updates=cost_updates(claim, "1.5"))

    ((day, task, unit, amount),) = bed.rows("select day, task, unit, amount from relet.v_costs")

    assert (str(day), task, unit, float(amount)) == ("2023-11-14", "t", "USD", 1.5)


def test_costs_are_summed_when_queue_task_and_model_have_very_long_unicode_names(store: Store):
    long = "".join(chr(0x10000 + n * 131 % 0xF000) for n in range(200))  # Text that an index cannot compress.
    queue, task, tenant = (long[:n] for n in (32, 64, 128))
    put(store, new(task, queue=queue, options=Options(fair=tenant)))
    worker = Worker(store, tasks=[task], queues=[queue])
    claim = worker.take()

    turned = worker.turn(
        [decide(claim, Ended.SUCCESS)],
        cost_updates(claim, "1", unit="", kind=long, details=json.dumps({"model": long})),
    )

    assert turned.answers == (SettleAnswer.ACCEPTED,)
    (row,) = spent(store, by=["model", "kind"])
    assert (row.model, row.kind, row.unit, row.total) == (long[:100], long[:100], long[:100], ONE)


def test_the_all_time_cost_total_of_each_ai_model_survives_cleanup(store: Store, bed: Bed):
    put(store, new("one"), new("two"))
    worker = Worker(store, tasks=["one", "two"], lease_us=1000 * DAY)
    named = json.dumps({"model": "haiku"})

    def ever() -> list[tuple[str, int]]:
        return [(row.model, row.total // ONE) for row in store.insights.spent(CostFilter(ALL_TIME, 0, 1, by=["model"]))]

    for claim in worker.claim():
        worker.turn(updates=cost_updates(claim, "2", details=named))
        worker.turn(updates=cost_updates(claim, "0", "5"))
    assert ever() == [("haiku", 4)]
    bed.advance(500 * DAY)
    store.prune(DAY, DAY, 100)
    assert spent(store) == []
    assert ever() == [("haiku", 4)]
