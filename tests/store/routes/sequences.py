"""Seeded random sequences of enqueues, runs and operator actions. A sequence is plain data, so any store can play it."""

from dataclasses import dataclass
from random import Random
from typing import Any

from msgspec.structs import replace

from relet.clock import SECOND
from relet.job.job import After, NewBatch, NewJob, Options, ParentEnd
from tests.store.helpers import IDS
from tests.support.sqlite import BEGINNING

TASKS = ("t", "u")
QUEUES = ("default", "tenants", "closable")
LIMIT = "api"
STEPS = 12
_ID_PREFIX = IDS.job()[:12]
_FEATURES = (
    *("unique", "conflict", "expiry", "delay", "parents", "order"),
    *("tenant", "limit", "batch", "stored", "idempotent"),
)


@dataclass(frozen=True)
class Enqueue:
    """One enqueue call. A repeated call has the same ids as an earlier one, as after a lost reply."""

    jobs: tuple[NewJob, ...]
    batches: tuple[NewBatch, ...] = ()
    is_repeat: bool = False


@dataclass(frozen=True)
class Claim:
    """A worker claims all ready jobs."""


@dataclass(frozen=True)
class Finish:
    """Most running jobs end. The seed decides which ones, and how."""

    seed: int


@dataclass(frozen=True)
class Wait:
    us: int


@dataclass(frozen=True)
class Cancel:
    job_id: bytes


@dataclass(frozen=True)
class CloseQueue:
    queue: str


Step = Enqueue | Claim | Finish | Wait | Cancel | CloseQueue


def number_of(some_id: bytes) -> int:
    """Return the short number by which a failed test shows a job or batch."""
    return int.from_bytes(some_id[12:])


def id_of(number: int) -> bytes:
    return _ID_PREFIX + number.to_bytes(4)


START = (Enqueue((NewJob(id_of(0), "t", "tenants", options=Options(fair="ann")),)),)
"""The first step of a sequence. A tenant's job switches the queue `tenants` to fair sharing."""


def random_sequence(seed: int) -> list[Step]:
    builder = _Builder(Random(seed))
    return [*START, *(step for _ in range(STEPS) for step in builder.steps())]


class _Builder:
    """Builds the steps of one sequence. It uses few keys, so that jobs often conflict."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._calls: list[Enqueue] = []
        self._ids = [id_of(0)]
        self._features = [name for name in _FEATURES if rng.random() < (0.8 if name == "unique" else 0.6)]

    def steps(self) -> list[Step]:
        rng = self._rng
        match rng.choices(("enqueue", "repeat", "claim", "run", "wait", "cancel", "close"), (24, 2, 3, 8, 3, 2, 1))[0]:
            case "repeat" if self._calls:
                call = rng.choice(self._calls)
                return [Enqueue(call.jobs, call.batches, is_repeat=True)]
            case "claim":
                return [Claim()]
            case "run":
                return [Claim(), Finish(rng.getrandbits(32))]
            case "wait":
                return [Wait(rng.choice((2, 20, 200)) * SECOND)]
            case "cancel":
                return [Cancel(rng.choice(self._ids))]
            case "close":
                return [CloseQueue("closable")]
            case _:
                self._calls.append(self._call())
                return [self._calls[-1]]

    def _call(self) -> Enqueue:
        """Build a call that uses only a few features, because the fast routes take only such calls."""
        rng = self._rng
        features = set(rng.sample(self._features, min(len(self._features), rng.choice((0, 1, 1, 2, 2, 3, 4, 9)))))
        if "unique" in self._features and ("conflict" in features or rng.random() < 0.6):
            features.add("unique")
        chance = rng.choice((0.5, 0.5, 1))
        keys = rng.choice((["a", "b", "c"], ["a"], [f"new {len(self._ids)}"], [f"new {len(self._ids)}", "b"]))
        earlier = list(self._ids)
        batches = (NewBatch(self._new_id()),) if "batch" in features else ()
        jobs: list[NewJob] = []
        for _ in range(rng.choice((1, 1, 2, 3, 4, 6))):
            used = {name for name in sorted(features) if rng.random() < (0.8 if name == "unique" else chance)}
            job = self._job(used, keys, batches)
            if "parents" in used:
                own = [other.id for other in jobs] + [batch.id for batch in batches if "batch" not in used]
                job = replace(job, after=self._parents(own if own and rng.random() < 0.6 else earlier))
            jobs.append(job)
        if rng.random() < 0.3:  # A job may be listed before its parents.
            rng.shuffle(jobs)
        return Enqueue(tuple(jobs), batches)

    def _new_id(self) -> bytes:
        self._ids.append(id_of(len(self._ids)))
        return self._ids[-1]

    def _parents(self, candidates: list[bytes]) -> tuple[After, ...]:
        rng = self._rng
        when = rng.choice((ParentEnd.SUCCESS, ParentEnd.SUCCESS, ParentEnd.END))
        return tuple(After(parent, when) for parent in rng.sample(candidates, min(len(candidates), rng.randint(1, 2))))

    def _job(self, used: set[str], keys: list[str], batches: tuple[NewBatch, ...]) -> NewJob:
        rng = self._rng
        job_id = self._new_id()
        options = Options(
            unique=rng.choice(keys) if "unique" in used else None,
            expires_us=rng.choice((10, 100)) * SECOND if "expiry" in used else None,
            order=rng.choice("xy") if "order" in used else None,
            fair=rng.choice(("ann", "bob")) if "tenant" in used else None,
            gates=((LIMIT, rng.choice("kl"), 1),) if "limit" in used else (),
            batch=batches[0].id.hex() if "batch" in used else None,
            notify="https://example.com/done" if "stored" in used and rng.random() < 0.5 else None,
            reports_end="stored" in used and rng.random() < 0.5,
        )
        fields: dict[str, Any] = {}
        if "idempotent" in used:
            fields["idempotency_key"] = rng.choice("pqrstu")
        if "delay" in used:
            fields |= rng.choice(({"delay_us": 5 * SECOND}, {"run_at": BEGINNING + 30 * SECOND}, {"run_at": BEGINNING}))
        if "unique" in used and "conflict" in used:
            debounce = {"on_conflict": "debounce", "debounce_us": 3 * SECOND, "rerun": True}
            changing = [
                {"on_conflict": "replace"},
                {"on_conflict": "supersede", "rerun": True},
                {"rerun": True},
                debounce,
            ]
            fields |= rng.choice([{"on_conflict": "raise"}, *([] if "order" in used else changing)])
        return NewJob(
            job_id,
            rng.choices(TASKS, (5, 1))[0],
            "tenants" if "tenant" in used else rng.choices(QUEUES, (10, 1, 1))[0],
            rng.choices((1, 2), (5, 1))[0],
            f'{{"n":{number_of(job_id)}}}',
            options,
            ("gpu",) if "stored" in used and rng.random() < 0.3 else (),
            **fields,
        )
