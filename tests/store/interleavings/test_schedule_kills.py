"""Kill a process before each statement while it fires schedules, backfills them or settles a scheduled run.

The next process must complete the work.
"""

from collections.abc import Callable
from typing import Any

import pytest

from relet.clock import DAY, HOUR
from relet.errors import OutcomeUnknown, StoreUnavailable
from relet.job.job import Claim
from relet.job.outcome import Ended
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates
from tests.store.beds import PostgresBed
from tests.store.helpers import IDS, Worker, decide
from tests.store.interleavings.scenario import Scenario, scenario_fixture
from tests.store.interleavings.stepping import Stepper, attempt
from tests.store.invariants import check_invariants
from tests.support.loops import repeat_while


class Killed(Exception):
    """Raised to simulate the death of the process in the middle of a transaction."""


def schedule(name: str, *, every: int = 3600, catchup: Any = "latest", **fields: Any) -> Schedule:
    mode = fields.pop("mode", Mode.SCHEDULED)
    rule = Recurrence.of(every=every, catchup=catchup) if mode is Mode.SCHEDULED else None
    return Schedule(name=name, kind=ScheduleKind.ROUTINE, mode=mode, task=name, rule=rule, **fields)


VIEWS = (
    "select name, settled_until, next_at, pending_at, missed, successes, failures, disable_reason, seen from relet.schedule",
    "select schedule, due_at, job_id is null, cause, outcome from relet.firing where schedule <> 'twins'",
    "select schedule, count(*) from relet.firing group by schedule",
    *(
        f"select '{table}', j.task, count(*) from relet.{table} p join relet.job j on j.id = p.job_id group by j.task"
        for table in ("waiting", "ready", "running", "dead", "finished")
    ),
    "select j.task, count(*) from relet.edge e join relet.job j on j.id = e.child_id where e.outcome is null group by j.task",
)


class KillScenario(Scenario):
    """Schedules with every kind of overdue work.

    One catches up three due times in order, one is due while its last run continues, one depends on another schedule,
    and one has never fired. A continuous routine needs two replicas, and the failure of one run will disable its
    schedule.
    """

    views = VIEWS
    worker: Worker
    claims: dict[str, Claim]
    begun: int

    def build(self, store: Store) -> None:
        store.prune(0, 0, 1)
        made = (
            schedule("chain", catchup=3),
            schedule("runs"),
            schedule("fetch", every=86400, max_failures=1),
            schedule("process", every=86400, depends_on=("fetch",)),
            schedule("twins", mode=Mode.CONTINUOUS, replicas=2),
        )
        tasks = tuple(each.name for each in made)
        self.worker = Worker(store, tasks=tasks, lease_us=30 * DAY)
        store.declare_schedules(made, "code")
        store.fire_due(IDS.jobs, 10)
        self.claims = {claim.task: claim for claim in self.worker.claim()}
        self._end(store, "chain", Ended.SUCCESS)
        self._end(store, "twins", Ended.SUCCESS)
        self.begun = store.now()
        self.bed.advance(5 * HOUR)
        store.put_schedule(schedule("new"), "code")

    def _end(self, store: Store, name: str, ended: Ended) -> object:
        return store.turn(self.worker.id, [decide(self.claims[name], ended)], JobUpdates(), None).answers

    def acts(self) -> dict[str, Callable[[Store], object]]:
        """Return the actions to interrupt, by name. Each is safe to repeat."""
        return {
            "fire": lambda store: store.fire_due(IDS.jobs, 10),
            "backfill": lambda store: store.backfill_schedule(
                "chain", self.begun + 1, self.begun + 5 * HOUR, "ann", IDS.jobs
            ),
            "dies": lambda store: self._end(store, "fetch", Ended.REJECT),
            "succeeds": lambda store: self._end(store, "fetch", Ended.SUCCESS),
        }

    def kill(self) -> None:
        """Simulate the death of the process behind `mine`, which rolls back its transaction."""
        if isinstance(self.bed, PostgresBed):
            self.bed.rows(f"select pg_terminate_backend({self.bed.pid_of(self.mine)}, 5000)")
        else:
            raise Killed

    def settled(self) -> None:
        """Let another process fire all due schedules and resolve all dependencies."""
        check_invariants(self.bed)
        for _ in repeat_while(lambda: self.theirs.fire_due(IDS.jobs, 10).fired):
            pass
        for _ in repeat_while(lambda: self.theirs.resolve_dependencies(100)):
            pass
        check_invariants(self.bed)


def faults(scene: KillScenario, stepper: Stepper, act: Callable[[Store], object]) -> tuple[list[str], int]:
    """Kill `act` before each statement and then repeat it.

    Return the differences from an uninterrupted run, and the number of statements.
    """
    scene.again()
    stepper.reset()
    act(scene.mine)
    wanted = scene.picture()
    found: list[str] = []
    for place in range(200):
        scene.again()
        stepper.reset()
        stepper.at(place, scene.kill)
        answer = attempt(act, scene.mine, (Killed, StoreUnavailable, OutcomeUnknown))
        names = list(stepper.statements)
        stepper.reset()
        if len(names) <= place:
            return found, place
        # On PostgreSQL, a call that has not written anything yet is retried automatically on a new connection.
        again = isinstance(scene.bed, PostgresBed)
        assert again or isinstance(answer, Exception) or "commit" in names[: place + 1], answer
        act(scene.theirs)
        if (picture := scene.picture()) != wanted:
            found.append(f"killed before {names[place]} ({place}): {picture} instead of {wanted}")
    raise AssertionError("the action has too many statements")


ACTS = ("fire", "backfill", "dies", "succeeds")


scene = scenario_fixture(KillScenario)


@pytest.mark.slow
@pytest.mark.parametrize("act", ACTS)
def test_schedule_operation_is_atomic_even_if_its_process_is_killed(scene: KillScenario, act: str):
    found, places = faults(scene, Stepper(scene.mine), scene.acts()[act])
    assert found == []
    assert places > 3
