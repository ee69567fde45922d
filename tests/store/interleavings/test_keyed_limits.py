"""Race operations on keyed limits at every statement boundary.

No limit may be exceeded, no slot may leak, and no job may wait for a limit that has free capacity.
"""

from collections.abc import Callable

import pytest

from relet.clock import SECOND
from relet.job.job import After, Options
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, LimitPause
from tests.store.helpers import Worker, decide, new, put
from tests.store.interleavings.pairs import WAYS, partners
from tests.store.interleavings.scenario import Scenario, faults, scenario_fixture
from tests.store.interleavings.stepping import Stepper
from tests.support.purge import purge_queue
from tests.support.tiers import SCALE


class KeyedLimitScenario(Scenario):
    """Two full keyed limits with running jobs and waiting jobs, some of which need both limits.

    There is also a snoozed job, a dead job, and a child of a running job.
    """

    views = (
        "select limit_name, key, job_id from relet.slot order by 1, 2, 3",
        "select job_id from relet.waiting",
        "select job_id, outcome from relet.finished",
    )

    def build(self, store: Store) -> None:
        a, b = ("a", "", 1), ("b", "x", 1)
        store.set_limit("a", QueueRule(2), "ann")
        store.set_limit("b", QueueRule(1), "ann")
        options = {"a": Options(gates=(a,)), "b": Options(gates=(b,)), "both": Options(gates=(a, b))}
        self.worker, self.other = Worker(store, "mine"), Worker(store, "theirs")
        dead, late = new(options=options["a"]), new(options=options["a"])
        put(store, dead)
        self.worker.bury(self.worker.take())
        put(store, late)
        self.worker.end(self.worker.take(), Ended.SNOOZE, delay_us=SECOND)
        held_a, held_b, second_a = new(options=options["a"]), new(options=options["b"]), new(options=options["a"])
        parent = new()
        put(store, held_a, held_b)
        self.claims = {self.worker.id: self.worker.claim(), self.other.id: ()}
        put(store, second_a, parent)
        self.claims[self.other.id] = self.other.claim()
        self.lined = [new(options=options[kind]) for kind in ("both", "a", "b", "a")]
        put(store, *self.lined)
        self.child = new(options=options["both"], after=(After(parent.id),))
        put(store, self.child)
        self.coming = [new(options=options[kind]) for kind in ("b", "a")]
        self.dead, self.late = dead.id, late.id
        self.bed.advance(2 * SECOND)

    def settle(
        self, store: Store, worker: Worker, ended: Ended, updates: JobUpdates | None = None
    ) -> tuple[SettleAnswer, ...]:
        settles = [decide(claim, ended) for claim in self.claims[worker.id]]
        return store.turn(worker.id, settles, updates or JobUpdates(), None).answers

    def settled(self) -> None:
        for _ in range(3):
            self.third.resolve_dependencies(100)
            self.third.promote(100)


OPERATIONS: dict[str, Callable[[KeyedLimitScenario, Store], object]] = {
    "mine succeed": lambda scene, store: scene.settle(store, scene.worker, Ended.SUCCESS),
    "mine fail": lambda scene, store: scene.settle(store, scene.worker, Ended.FAILURE),
    "theirs succeed": lambda scene, store: scene.settle(store, scene.other, Ended.SUCCESS),
    "theirs die": lambda scene, store: scene.settle(store, scene.other, Ended.REJECT),
    "reclaim": lambda scene, store: store.reclaim(scene.worker.id, "killed"),
    "enqueue": lambda scene, store: store.enqueue(scene.coming),
    "promote": lambda _, store: store.promote(100),
    "cancel the first in line": lambda scene, store: store.cancel(scene.lined[0].id, "", "ann", 0),
    "cancel the late one": lambda scene, store: store.cancel(scene.late, "", "ann", 0),
    "purge": lambda _, store: purge_queue(store, "default", "ann", 100),
    "retry the dead": lambda scene, store: store.retry_dead(scene.dead, None, "ann"),
    "raise limit": lambda _, store: store.set_limit("a", QueueRule(3), "ann"),
    "lower limit": lambda _, store: store.set_limit("a", QueueRule(1), "ann"),
    "forget": lambda _, store: store.forget_limit("b", "ann"),
    "pause and resume": lambda _, store: (
        store.pause_limit("b", "x", None, "ann"),
        store.resume_limit("b", "x", "ann"),
    ),
    "a job pauses": lambda scene, store: scene.settle(
        store, scene.other, Ended.SUCCESS, JobUpdates(limit_pauses=(LimitPause("b", "x", SECOND, None),))
    ),
    "repair": lambda _, store: store.verify_waiting(bytes(16), 100),
    "prune": lambda _, store: store.prune(10**15, 10**15, 100).jobs,
}

CORE = ("mine succeed", "theirs succeed", "reclaim", "enqueue", "promote", "raise limit")
PLAYED = CORE if SCALE == 1 else tuple(OPERATIONS)

scene = scenario_fixture(KeyedLimitScenario)


def played(operation: str) -> tuple[str, Callable[[KeyedLimitScenario, Store], object]]:
    return operation, OPERATIONS[operation]


@pytest.mark.repeats("way")
@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("mine", PLAYED)
def test_concurrent_operations_on_shared_limits_leak_no_slots_and_leave_no_job_stuck(
    scene: KeyedLimitScenario, mine: str, way: int
):
    stepper = Stepper(scene.mine)
    found = [
        fault
        for theirs in partners(mine, PLAYED, way)
        for fault in faults(scene, stepper, played(mine), played(theirs), OPERATIONS)
    ]

    assert not found, "\n".join(found)
