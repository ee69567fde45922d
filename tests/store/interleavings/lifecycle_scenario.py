"""The race scenario for the job lifecycle, in which every store operation has something to act on."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from msgspec.structs import replace

from relet.clock import DAY, SECOND, Ids, ManualClock
from relet.job.job import Claim, NewJob, OnConflict
from relet.job.outcome import Ended
from relet.store.port.store import Store
from relet.store.port.values import JobProgress, JobUpdates, Lane, Reclaimed, SessionStats
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import LEASE_US, Worker, decide, new
from tests.store.interleavings.scenario import Scenario
from tests.support.purge import purge_queue

LANES = (Lane("default", -1),)


@dataclass
class LifecycleJobs:
    """Jobs in every state, and two worker sessions, one of which has expired."""

    running: NewJob
    asked: NewJob
    """A running job with a pending cancel request."""
    ready: NewJob
    scheduled: NewJob
    """A scheduled job that is already due."""
    dead: NewJob
    held: NewJob
    """A job that is running in the live session."""
    claims: tuple[Claim, Claim]
    kept: Claim
    """The claim on the job `held`."""
    lapsed: Worker
    live: Worker
    fresh: dict[tuple[str, str], NewJob]
    """New jobs by conflict mode and unique key. They are built once so that every repetition uses the same ids."""


KEYS = ("running", "ready", "scheduled", "dead")
CONFLICTS: tuple[OnConflict, ...] = ("existing", "replace", "debounce")


def build(store: Store, bed: Bed) -> LifecycleJobs:
    """Create the scenario in an empty database. All job ids date from a past day, so that the jobs can be pruned."""
    store.prune(0, 0, 1)
    make = _maker()
    dead, running, asked = make(unique="dead"), make(unique="running"), make(unique="asked")
    scheduled, ready = make(unique="scheduled", delay_us=SECOND), make(unique="ready")
    lapsed, held = Worker(store, "lapsed"), make()
    store.enqueue([make()])
    lapsed.end(lapsed.take())
    store.enqueue([dead])
    lapsed.bury(lapsed.take())
    store.enqueue([running])
    store.enqueue([asked])
    first, second = lapsed.claim(2)
    store.cancel(asked.id, "not needed", "ann", 0)
    bed.advance(DAY)
    live = Worker(store, "live")
    store.enqueue([held])
    kept = live.take()
    store.enqueue([scheduled])
    store.enqueue([ready])
    bed.advance(SECOND)
    fresh = {
        (conflict, key): make(unique=key, on_conflict=conflict, debounce_us=SECOND if conflict == "debounce" else 0)
        for conflict in CONFLICTS
        for key in KEYS
    }
    return LifecycleJobs(running, asked, ready, scheduled, dead, held, (first, second), kept, lapsed, live, fresh)


def _maker() -> Callable[..., NewJob]:
    """Return a job factory whose ids date from the first day of the test clock."""
    ids = Ids(ManualClock(BEGINNING), Random(8))

    def make(**fields: Any) -> NewJob:
        job = new(**fields)
        return replace(job, id=ids.job())

    return make


Operation = Callable[[LifecycleJobs, Store], object]


def _settle(ended: Ended, place: int = 0) -> Operation:
    def settle(stage: LifecycleJobs, store: Store) -> object:
        claim = stage.claims[place]
        return store.turn(stage.lapsed.id, [decide(claim, ended, delay_us=5 * SECOND)], JobUpdates(), None).answers

    return settle


def _both(stage: LifecycleJobs, store: Store) -> object:
    first, second = (decide(claim, Ended.FAILURE) for claim in stage.claims)
    updates = JobUpdates([JobProgress(stage.running.id, 1, 50.0, "half")])
    return store.turn(stage.lapsed.id, [first, replace(second, delay_us=SECOND)], updates, None).answers


def _report_progress(stage: LifecycleJobs, store: Store) -> object:
    updates = JobUpdates([JobProgress(stage.running.id, 1, 50.0, "half")])
    return store.turn(stage.lapsed.id, (), updates, None).live


def _claim(stage: LifecycleJobs, store: Store) -> object:
    turned = store.turn(stage.live.id, (), JobUpdates(), stage.live.want(10, lanes=LANES))
    return sorted((claim.job_id, claim.epoch, claim.cancel) for claim in turned.claims)


def _turn(stage: LifecycleJobs, store: Store) -> object:
    """Settle the live session's claim and claim more jobs, in one transaction."""
    settle = decide(stage.kept, Ended.SUCCESS)
    turned = store.turn(stage.live.id, [settle], JobUpdates(), stage.live.want(10, lanes=LANES))
    return turned.answers, sorted((claim.job_id, claim.epoch) for claim in turned.claims)


def _enqueue(conflict: str, key: str) -> Operation:
    return lambda stage, store: store.enqueue([stage.fresh[conflict, key]])


def _cancel(name: str) -> Operation:
    return lambda stage, store: store.cancel(getattr(stage, name).id, "changed my mind", "bob", 0)


def _snooze(name: str, delay_us: int | None) -> Operation:
    return lambda stage, store: store.snooze(
        getattr(stage, name).id, None if delay_us is None else BEGINNING + 2 * DAY + delay_us
    )


def _prioritize(name: str) -> Operation:
    return lambda stage, store: store.prioritize(getattr(stage, name).id, 0)


def _gone(found: Reclaimed | None) -> object:
    return None if found is None else (found.returned, found.dead, found.cancelled)


OPERATIONS: dict[str, Operation] = {
    "succeed": _settle(Ended.SUCCESS),
    "fail": _settle(Ended.FAILURE),
    "release": _settle(Ended.RELEASE),
    "bury": _settle(Ended.REJECT),
    "fail the cancel-requested": _settle(Ended.FAILURE, 1),
    "fail both": _both,
    "report progress": _report_progress,
    "claim": _claim,
    "turn": _turn,
    "live leaves": lambda stage, store: _gone(store.end_session(stage.live.id, "drained")),
    "renew": lambda stage, store: store.renew(stage.lapsed.id, LEASE_US, SessionStats()).live,
    "reclaim what lapsed": lambda stage, store: [_gone(gone) for gone in store.reclaim_expired()],
    "reclaim": lambda stage, store: _gone(store.reclaim(stage.lapsed.id, "killed")),
    "leave": lambda stage, store: _gone(store.end_session(stage.lapsed.id, "drained")),
    "promote": lambda stage, store: store.promote(10),
    "honour cancels": lambda stage, store: store.honour_cancels(10),
    "retry the dead": lambda stage, store: store.retry_dead(stage.dead.id, None, "bob"),
    "delete the dead": lambda stage, store: store.delete_dead(stage.dead.id),
    "purge": lambda stage, store: purge_queue(store, "default", "bob", 10),
    "prune": lambda stage, store: store.prune(0, 0, 10).jobs,
    **{f"cancel the {name}": _cancel(name) for name in ("running", "held", "asked", "ready", "scheduled", "dead")},
    **{f"snooze the {name}": _snooze(name, 0) for name in ("ready", "scheduled")},
    "hurry the scheduled": _snooze("scheduled", None),
    **{f"prioritize the {name}": _prioritize(name) for name in ("ready", "scheduled")},
    **{f"enqueue {how} {key}": _enqueue(how, key) for how in CONFLICTS for key in KEYS},
}

CORE = (
    *("succeed", "fail", "release", "report progress", "claim", "renew", "reclaim what lapsed", "leave", "promote"),
    *("cancel the running", "cancel the ready", "retry the dead", "snooze the ready", "hurry the scheduled"),
    *("enqueue existing running", "enqueue replace running", "enqueue replace dead", "enqueue debounce ready"),
)
"""The operations that are always raced against each other. The rest run only at a larger `RELET_TEST_SCALE`."""

_COUNTERS = "epoch, attempt, crashes, suspicions, releases"
VIEWS = (
    f"select 'scheduled', job_id, {_COUNTERS} from relet.scheduled",
    f"select 'ready', job_id, {_COUNTERS} from relet.ready",
    f"select 'running', job_id, session_id, {_COUNTERS} from relet.running",
    "select 'dead', job_id, epoch, attempt, reason from relet.dead",
    "select 'finished', job_id, epoch, attempt, outcome, error from relet.finished",
    "select 'attempt', job_id, epoch, session_id, outcome from relet.attempt",
    "select 'control', job_id, verb, reason from relet.control",
    "select 'key', job_id, scope, key from relet.unique_key",
    "select 'session', id, ended_at is null, end_cause from relet.session",
    "select 'job', id from relet.job",
)


class LifecycleScenario(Scenario):
    """The job lifecycle scenario, with three connections to race on it."""

    views = VIEWS
    stage: LifecycleJobs

    def build(self, store: Store) -> None:
        self.stage = build(store, self.bed)
