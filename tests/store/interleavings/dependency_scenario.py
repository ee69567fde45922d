"""The race scenario for job dependencies.

It has parents in every state, and children whose dependencies are either resolved or not resolved yet.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from relet.clock import DAY, SECOND
from relet.job.job import After, Claim, NewBatch, NewJob, Options, ParentEnd
from relet.job.outcome import Ended
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, Lane
from tests.store.beds import Bed
from tests.store.helpers import IDS, Worker, decide, new
from tests.store.interleavings.lifecycle_scenario import VIEWS as STAGE_VIEWS
from tests.store.interleavings.scenario import Scenario

LANES = (Lane("default", -1),)


@dataclass
class DependentJobs:
    """The jobs, claims and workers of the dependency scenario."""

    first: NewJob
    """A parent that is running in the live session."""
    second: NewJob
    """A parent that is running in the expired session, as are the batch members `one` and `two`."""
    both: NewJob
    """A child of both `first` and `second`."""
    grandchild: NewJob
    one: NewJob
    two: NewJob
    ready: NewJob
    scheduled: NewJob
    dead: NewJob
    late: dict[str, NewJob]
    """Children by the name of their parent. They are stored, but their dependencies are not resolved yet."""
    fresh: NewJob
    """A child of `first` that has not been enqueued yet."""
    claims: dict[bytes, Claim]
    live: Worker
    lapsed: Worker


def build(store: Store, bed: Bed) -> DependentJobs:
    """Create the scenario's jobs and sessions."""
    store.prune(0, 0, 1)
    batch = NewBatch(IDS.job(), "b")
    first, second = new(), new()
    one, two = (new(options=Options(batch=batch.id.hex())) for _ in range(2))
    both = _after(first, second)
    grandchild = _after(both)
    dead, ready, scheduled = new(), new(unique="ready"), new(delay_us=SECOND)
    lapsed = Worker(store, "lapsed")
    store.enqueue([dead])
    lapsed.bury(lapsed.take())
    store.enqueue([one, two, _after(batch, need=ParentEnd.END), _after(batch, need=ParentEnd.FAILURE)], [batch])
    claims = {claim.job_id: claim for claim in lapsed.claim(2)}
    store.enqueue([second, both_parent := new(), first, both, grandchild])
    claims |= {claim.job_id: claim for claim in lapsed.claim(2)}
    bed.advance(DAY)
    live = Worker(store, "live")
    claims |= {claim.job_id: claim for claim in live.claim(1)}
    assert both_parent.id in claims
    store.enqueue([ready, scheduled])
    bed.advance(SECOND)
    late = {
        name: _after(parent, need=need, hold=hold)
        for name, parent, need, hold in (
            ("first", first, ParentEnd.SUCCESS, False),
            ("second", second, ParentEnd.END, False),
            ("ready", ready, ParentEnd.SUCCESS, False),
            ("scheduled", scheduled, ParentEnd.END, False),
            ("dead", dead, ParentEnd.SUCCESS, True),
            ("both", both, ParentEnd.SUCCESS, False),
            ("batch", batch, ParentEnd.SUCCESS, False),
        )
    }
    enqueue_unresolved(store, list(late.values()))
    fresh = _after(first, ready, dead, need=ParentEnd.END)
    return DependentJobs(
        first, second, both, grandchild, one, two, ready, scheduled, dead, late, fresh, claims, live, lapsed
    )


def enqueue_unresolved(store: Store, jobs: list[NewJob]) -> object:
    """Store the jobs without resolving their dependencies, as if the producer had crashed in between."""
    any_store: Any = store
    return any_store._commit_general(jobs, ())


def _after(*parents: NewJob | NewBatch, need: ParentEnd = ParentEnd.SUCCESS, hold: bool = False) -> NewJob:
    return new("child", queue="children", after=tuple(After(parent.id, need, hold) for parent in parents))


Operation = Callable[[DependentJobs, Store], object]


def _settle(name: str, ended: Ended) -> Operation:
    def settle(jobs: DependentJobs, store: Store) -> object:
        claim = jobs.claims[getattr(jobs, name).id]
        worker = jobs.live if name == "first" else jobs.lapsed
        return store.turn(worker.id, [decide(claim, ended)], JobUpdates(), None).answers

    return settle


def _claim(jobs: DependentJobs, store: Store) -> object:
    turned = store.turn(jobs.live.id, (), JobUpdates(), jobs.live.want(10, lanes=LANES))
    return sorted((claim.job_id, claim.epoch) for claim in turned.claims)


def _cancel(name: str) -> Operation:
    return lambda jobs, store: store.cancel(getattr(jobs, name).id, "changed my mind", "bob", 0)


OPERATIONS: dict[str, Operation] = {
    "resolve": lambda _bonds, store: store.resolve_dependencies(100) >= 0,
    "enqueue unresolved": lambda bonds, store: enqueue_unresolved(store, [bonds.fresh]),
    "enqueue": lambda bonds, store: store.enqueue([bonds.fresh]),
    "first succeeds": _settle("first", Ended.SUCCESS),
    "first dies": _settle("first", Ended.REJECT),
    "first fails": _settle("first", Ended.FAILURE),
    "second succeeds": _settle("second", Ended.SUCCESS),
    "second dies": _settle("second", Ended.REJECT),
    "one succeeds": _settle("one", Ended.SUCCESS),
    "two dies": _settle("two", Ended.REJECT),
    "claim": _claim,
    "promote": lambda _bonds, store: store.promote(10),
    "reclaim": lambda bonds, store: store.reclaim(bonds.lapsed.id, "killed") is not None,
    "retry the dead": lambda bonds, store: store.retry_dead(bonds.dead.id, None, "bob"),
    "delete the dead": lambda bonds, store: store.delete_dead(bonds.dead.id),
    "cancel both": _cancel("both"),
    "cancel the ready": _cancel("ready"),
    "cancel the scheduled": _cancel("scheduled"),
    "cancel second": _cancel("second"),
    "replace": lambda bonds, store: store.enqueue([_replacement(bonds)])[0].created,
    "repair": lambda _bonds, store: store.verify_waiting(bytes(16), 100).repaired,
    "repair batch": lambda _bonds, store: store.verify_batch(bytes(16)).repaired,
    "prune": lambda _bonds, store: store.prune(0, 0, 100).jobs >= 0,
}


def _replacement(jobs: DependentJobs) -> NewJob:
    job = new(unique="ready", on_conflict="replace", queue="other")
    return replace(job, id=jobs.fresh.id[:-1] + b"\x07")


VIEWS = (
    *STAGE_VIEWS,
    "select 'waiting', job_id, edges from relet.waiting",
    "select 'edge', child_id, parent_id, outcome from relet.edge",
    "select 'batch', id, open, succeeded, dead, cancelled, ended_at is null from relet.batch",
)


class DependencyScenario(Scenario):
    """The dependency scenario, with three connections to race on it."""

    views = VIEWS
    bonds: DependentJobs

    def build(self, store: Store) -> None:
        self.bonds = build(store, self.bed)

    def settled(self) -> None:
        """Resolve all outstanding dependencies."""
        self.third.resolve_dependencies(100)
