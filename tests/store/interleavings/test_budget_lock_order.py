"""Race two transactions that spend from the same budgets on PostgreSQL. They must not deadlock, and both must count."""

from itertools import count

import pytest

from relet.clock import DAY
from relet.job.job import Claim, Options
from relet.job.outcome import Ended
from relet.rules.costs.budget import rule_of
from relet.rules.costs.costs import ONE
from relet.rules.limits.limits import QueueRule
from relet.store.port.metrics import CostFilter
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, JobUsage
from tests.store.beds import BEGINNING, PostgresBed
from tests.store.contract.test_budget_operator_pauses import Capped
from tests.store.contract.test_budgets import cost_update
from tests.store.helpers import Worker, decide, new, put
from tests.store.interleavings.stepping import Act, Interruption, Stepper, interleave

TASKS = ("t", "u")
"""Each task has its own cost rows, so the transactions share only the budget usage rows."""


@pytest.fixture
def bed(racing_bed: PostgresBed) -> PostgresBed:
    return racing_bed


def usage_of(*claims: Claim, n: int = 0) -> JobUpdates:
    """Build usage updates of 0.6 dollars and one page for each claim."""
    costs = [JobUsage(claim.job_id, claim.epoch, n, "cost", "0.6", "USD", None) for claim in claims]
    pages = [JobUsage(claim.job_id, claim.epoch, n + 100, "pages", "1", "", None) for claim in reversed(claims)]
    return JobUpdates(usage=[*pages, *costs] if n else [*costs, *pages])


def prepared(store: Store) -> None:
    """Declare a dollar and a page budget that the second run exhausts, and enqueue jobs of two tasks with a keyed
    limit.
    """
    store.declare_limits({"llm": QueueRule(9)}, "w")
    store.declare_budgets({"b": rule_of("b", "1 USD/day", queue="default", limit="llm")}, "w")
    store.declare_budgets({"a": rule_of("a", "2 pages/day", closes="default")}, "w")
    put(store, *[new("tu"[n % 2], options=Options(gates=(("llm", "", 1),))) for n in range(6)])
    store.promote(10)
    worker = Worker(store, tasks=TASKS)
    claim = worker.take()
    nothing = [JobUsage(claim.job_id, 1, n, unit, "0", unit, None) for n, unit in enumerate(("USD", "pages"))]
    worker.turn([decide(claim, Ended.SUCCESS)], JobUpdates(usage=nothing))
    worker.leave()


def counted(store: Store) -> tuple[int, ...]:
    """Return the total dollars and pages spent, followed by the usage of both budgets."""
    sums = {row.unit: row.total for row in store.insights.spent(CostFilter(DAY, 0, BEGINNING + DAY))}
    uses = [row.use.total for name in "ba" for row in store.insights.budget_uses(name)]
    return (sums["USD"], sums["pages"], *uses)


def race(bed: PostgresBed, mine: Store, my_act: Act, theirs: Store, their_act: Act, runs: int) -> None:
    """Run `their_act` before each statement of `my_act`. Neither may fail, and every cost must be counted once."""
    bed.save()
    stepper = Stepper(mine)
    total = (runs * 6 * ONE // 10, runs * ONE)
    for place in count():
        bed.restore()
        answers = interleave(bed, stepper, mine, my_act, [Interruption(place, theirs, their_act)])
        if answers is None:
            assert place > 8
            return
        assert counted(mine) == (*total, *total)
        assert [one.name for one in mine.take_budget_alerts()] == ["a", "b"]
        assert Worker(mine, tasks=TASKS).claim() == ()


@pytest.mark.slow
def test_two_workers_that_exhaust_the_same_two_budgets_concurrently_do_not_deadlock(bed: PostgresBed):
    store = bed.open()
    prepared(store)
    workers = [Worker(bed.open(), tasks=TASKS) for _ in range(2)]
    claims = [worker.take() for worker in workers]

    def act(place: int) -> Act:
        settles, updates = [decide(claims[place], Ended.SUCCESS)], usage_of(claims[place], n=place)
        return lambda store: store.turn(workers[place].id, settles, updates, None)

    race(bed, workers[0].store, act(0), workers[1].store, act(1), 2)


@pytest.mark.slow
def test_cost_is_counted_once_when_a_job_commits_just_as_it_times_out(bed: PostgresBed):
    store = bed.open()
    prepared(store)
    worker = Worker(bed.open(), tasks=TASKS)
    beside, effects = bed.open(), worker.take()
    another = worker.take()
    too_late = [decide(effects, Ended.TIMEOUT, error="late"), decide(another, Ended.SUCCESS)]

    def turn(store: Store) -> object:
        return store.turn(worker.id, too_late, usage_of(another, effects), None)

    def commit(store: Store) -> object:
        return store.begin_effects(worker.id).settle(decide(effects, Ended.SUCCESS), usage_of(effects))

    race(bed, worker.store, turn, beside, commit, 2)


NEW = rule_of("a", "9 pages/day", closes="default")
BUDGET_CHANGES: dict[str, Act] = {
    "raise": lambda store: store.set_budget("a", NEW, "ann"),
    "forget": lambda store: store.forget_budget("a"),
    "lift": lambda store: store.lift_budget("a", "", "ann"),
    "lift the other": lambda store: store.lift_budget("b", "", "ann"),
}


def closers(bed: PostgresBed) -> list[str]:
    """Return the names recorded as having paused a queue."""
    return [by for (by,) in bed.rows("select paused_by from relet.queue where paused_at is not null")]


@pytest.mark.slow
@pytest.mark.parametrize("how", BUDGET_CHANGES)
@pytest.mark.parametrize("turn_first", [True, False])
def test_changing_a_budget_while_jobs_spend_it_keeps_queue_and_budget_consistent(
    bed: PostgresBed, how: str, turn_first: bool
):
    store = bed.open()
    prepared(store)
    worker, theirs = Worker(bed.open(), tasks=TASKS), bed.open()
    mine, claims = worker.store, worker.claim(2)
    settles = [decide(claim, Ended.SUCCESS) for claim in claims]
    acts: list[Act] = [lambda store: store.turn(worker.id, settles, usage_of(*claims), None), BUDGET_CHANGES[how]]
    bed.save()
    stepper = Stepper(mine)
    for place in count():
        bed.restore()
        my_act, their_act = acts if turn_first else reversed(acts)
        answers = interleave(bed, stepper, mine, my_act, [Interruption(place, theirs, their_act)])
        if answers is None:
            assert place > 3
            return
        known = [row.name for row in store.insights.budgets()]
        closed = [name for name in known if any(row.use.closed for row in store.insights.budget_uses(name))]
        assert {name for (name,) in bed.rows("select budget from relet.budget_use")} <= set(known)
        assert closers(bed) in ([[f"budget {name}"] for name in closed] or [[]])


def test_queue_reopens_when_its_two_spending_limits_are_lifted_concurrently(bed: PostgresBed):
    store = bed.open()
    prepared(store)
    worker = Worker(bed.open(), tasks=TASKS)
    claims = worker.claim(2)
    worker.turn([decide(claim, Ended.SUCCESS) for claim in claims], usage_of(*claims))
    mine, theirs = bed.open(), bed.open()
    bed.save()
    stepper = Stepper(mine)
    one, other = BUDGET_CHANGES["lift"], BUDGET_CHANGES["lift the other"]
    for my_act, their_act in ((one, other), (other, one)):
        for place in count():
            bed.restore()
            answers = interleave(bed, stepper, mine, my_act, [Interruption(place, theirs, their_act)])
            if answers is None:
                assert place > 3
                break
            assert answers == [True, True]
            assert closers(bed) == []


@pytest.mark.slow
@pytest.mark.parametrize("other", ["spend", "lift"])
@pytest.mark.parametrize("target", ["queue", "key"])
@pytest.mark.parametrize("resume_first", [True, False])
def test_resume_that_races_with_a_budget_leaves_exactly_the_budgets_pause(
    bed: PostgresBed, other: str, target: str, resume_first: bool
):
    capped = Capped(bed.open(), target)
    capped.pause(None)
    if other == "lift":
        capped.overspend()
    settles = [decide(capped.claim, Ended.SUCCESS)]
    acts: dict[str, Act] = {
        "queue": lambda store: store.resume_queue("default"),
        "key": lambda store: store.resume_limit("llm", "acme", "ann"),
        "spend": lambda store: store.turn(capped.worker.id, settles, cost_update(capped.claim, "1"), None),
        "lift": lambda store: store.lift_budget("claude", capped.key, "ann"),
    }
    my_act, their_act = (acts[target], acts[other]) if resume_first else (acts[other], acts[target])
    mine = bed.open()
    theirs = bed.open()
    bed.save()
    stepper = Stepper(mine)
    for place in count():
        bed.restore()
        answers = interleave(bed, stepper, mine, my_act, [Interruption(place, theirs, their_act)])
        if answers is None:
            assert place > 3
            return
        assert capped.starts_a_job() == (other == "lift"), place
