"""Race the firing of schedules against other firings, finishing runs and operator actions, at every
statement boundary.
"""

from collections.abc import Callable
from typing import Any

import pytest

from relet.clock import DAY, HOUR
from relet.job.job import Claim
from relet.job.outcome import Ended
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.store.port.store import Store
from relet.store.port.values import BackfillResult, JobUpdates
from tests.store.helpers import IDS, Worker, decide
from tests.store.interleavings.pairs import WAYS, partners
from tests.store.interleavings.scenario import Scenario, faults, scenario_fixture
from tests.store.interleavings.stepping import Stepper
from tests.support.loops import repeat_while
from tests.support.tiers import SCALE

TRIGGERED = IDS.job()


def schedule(name: str, *, every: int = 3600, **fields: Any) -> Schedule:
    rule, kind = Recurrence.of(every=every), ScheduleKind.SCHEDULE if name == "due" else ScheduleKind.ROUTINE
    return Schedule(name=name, kind=kind, mode=Mode.SCHEDULED, task=name, rule=rule, **fields)


VIEWS = (
    "select name, next_at, pending_at, missed, successes, failures, seen from relet.schedule",
    "select name, paused_at is null, disabled_at is null, untold from relet.schedule",
    "select 'firing', schedule, case when cause = 'due' then due_at end, job_id is null, cause, outcome from relet.firing",
    *(
        f"select '{table}', j.task, count(*) from relet.{table} p join relet.job j on j.id = p.job_id group by j.task"
        for table in ("waiting", "ready", "running")
    ),
    "select 'end', j.task, f.outcome from relet.finished f join relet.job j on j.id = f.job_id",
)


class ScheduleScenario(Scenario):
    """Four schedules. One is due, one is due while its last run continues, and one depends on the fourth, which is
    running.
    """

    views = VIEWS
    claims: dict[str, Claim]
    live: Worker
    lapsed: Worker
    gap: tuple[int, int]
    """A period whose due times were missed because no worker was running."""

    def build(self, store: Store) -> None:
        store.prune(0, 0, 1)
        tasks = ("due", "runs", "fetch", "process")
        lapsed = Worker(store, "lapsed", tasks=tasks)
        store.put_schedule(schedule("runs"), "code")
        store.fire_due(IDS.jobs, 10)
        self.claims = {claim.task: claim for claim in lapsed.claim()}
        self.bed.advance(DAY)
        self.live = Worker(store, "live", tasks=tasks, lease_us=DAY)
        store.declare_schedules([schedule("fetch", every=86400, max_failures=1)], "code")
        store.fire_due(IDS.jobs, 10)
        store.put_schedule(schedule("process", every=86400, depends_on=("fetch",)), "code")
        store.fire_due(IDS.jobs, 10)
        self.claims |= {claim.task: claim for claim in self.live.claim()}
        self.bed.advance(HOUR)
        store.put_schedule(schedule("due", every=1800), "code")
        self.lapsed = lapsed
        begun = store.insights.firings("runs")[-1].due_at
        self.gap = (begun + 1, begun + 4 * HOUR)

    def made_up(self, backfilled: BackfillResult) -> bool:
        """Return whether each due time in `gap` has a run, from this backfill or from an earlier call."""
        return len(backfilled.fired) + backfilled.had == 3

    def settled(self) -> None:
        """Fire schedules until none is due."""
        for _ in repeat_while(lambda: self.third.fire_due(IDS.jobs, 10).fired):
            pass


Operation = Callable[[ScheduleScenario, Store], object]


def _settle(name: str, ended: Ended) -> Operation:
    def settle(scene: ScheduleScenario, store: Store) -> object:
        return store.turn(scene.live.id, [decide(scene.claims[name], ended)], JobUpdates(), None).answers

    return settle


OPERATIONS: dict[str, Operation] = {
    "fire": lambda _, store: len(store.fire_due(IDS.jobs, 10).fired) >= 0,
    "fetch succeeds": _settle("fetch", Ended.SUCCESS),
    "fetch dies": _settle("fetch", Ended.REJECT),
    "fetch fails once": _settle("fetch", Ended.FAILURE),
    "reclaim": lambda scene, store: store.reclaim(scene.lapsed.id, "killed") is not None,
    "cancel": lambda scene, store: store.cancel(scene.claims["runs"].job_id, "no", "bob", 0),
    "trigger": lambda _, store: store.trigger_schedule("due", "bob", TRIGGERED).job_id is not None,
    "pause": lambda _, store: store.pause_schedule("due", "bob", ""),
    "disable": lambda _, store: store.disable_schedule("process", "bob", ""),
    "change": lambda _, store: store.put_schedule(schedule("due", every=7200), "code"),
    "delete": lambda _, store: store.delete_schedule("due"),
    "backfill": lambda scene, store: scene.made_up(store.backfill_schedule("runs", *scene.gap, "bob", IDS.jobs)),
}
PLAYED = (
    tuple(OPERATIONS)
    if SCALE > 1
    else tuple(verb for verb in OPERATIONS if verb not in ("fetch fails once", "pause", "disable"))
)
IN_ANY_ORDER = {"trigger", "change"}
"""The results of these operations depend on timing, so only the invariants are checked."""


scene = scenario_fixture(ScheduleScenario)


@pytest.mark.repeats("way")
@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("mine", PLAYED)
def test_two_concurrent_schedule_operations_give_the_same_result_as_running_one_after_the_other(
    scene: ScheduleScenario, mine: str, way: int
):
    stepper = Stepper(scene.mine)

    found = [
        fault
        for theirs in partners(mine, PLAYED, way)
        for fault in faults(scene, stepper, (mine, OPERATIONS[mine]), (theirs, OPERATIONS[theirs]), IN_ANY_ORDER)
    ]

    assert not found, "\n".join(found)
