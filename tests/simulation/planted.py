"""Stores and workers with one deliberate bug each, which the invariant checker must detect."""

from typing import Any

from msgspec.structs import replace

from relet.clock import SECOND
from relet.job.settlement import Settle, SettleAnswer
from relet.job.state import State
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobUpdates, ProbeClaim, SessionStats, SessionStatus, TurnResult
from relet.work.claiming.consumer import Consumer
from relet.work.heartbeat import Heartbeat
from tests.simulation.node import Node
from tests.simulation.world import World


class FaultyStore:
    """Base class for faulty stores. Methods that are not overridden go to the real store."""

    def __init__(self, store: Store, world: World) -> None:
        self._store: Any = store
        self._world = world

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def _sql(self, sql: str, *values: Any) -> list[tuple[Any, ...]]:
        found: list[tuple[Any, ...]] = self._store._db.driver.execute(sql, values)
        return found


class Lax(FaultyStore):
    """Base class for stores that accept a settle whose claim is no longer valid."""

    def turn(self, session_id: bytes, settles: Any, updates: JobUpdates, request: ClaimRequest | None) -> TurnResult:
        answer = self._store.turn(session_id, settles, updates, request)
        said = [
            SettleAnswer.ACCEPTED if one is SettleAnswer.FENCED and self._force(settle) else one
            for settle, one in zip(settles, answer.answers, strict=True)
        ]
        return TurnResult(answer.live, answer.now, tuple(said), answer.claims)

    def _force(self, settle: Settle) -> bool:
        """Try to apply a settle that the store rejected, and return whether that worked."""
        for session, epoch in self._holders(settle.job_id):
            again = self._store.turn(session, [replace(settle, epoch=epoch)], JobUpdates(), None)
            return again.answers == (SettleAnswer.ACCEPTED,)
        return self._force_waiting(settle)

    def _holders(self, job_id: bytes) -> list[tuple[Any, ...]]:
        return self._sql("select session_id, epoch from relet_running where job_id = ?", job_id)

    def _force_waiting(self, settle: Settle) -> bool:
        return False

    def _finish(self, settle: Settle, *tables: str) -> bool:
        """Mark the job as succeeded if it is in one of `tables`."""
        if settle.to is not State.SUCCEEDED:
            return False
        for table in tables:
            if self._sql(f"delete from relet_{table} where job_id = ? returning job_id", settle.job_id):
                self._sql(
                    "insert into relet_finished (job_id, outcome, epoch, attempt, finished_at) values (?, 'succeeded', 0, 0, 0)",
                    settle.job_id,
                )
                return True
        return False


class FencedByState(Lax):
    """Accept a settle whenever the job is running, even under another claim."""


class FencedById(Lax):
    """Accept a settle whenever the job is unfinished."""

    def _force_waiting(self, settle: Settle) -> bool:
        return self._finish(settle, "ready", "scheduled")


class NotFenced(FencedById):
    """Accept a settle even if the job has finished."""

    def _force_waiting(self, settle: Settle) -> bool:
        return self._finish(settle, "ready", "scheduled", "finished", "dead")


class SettledAfterReclaim(Lax):
    """Accept a settle after the job was reclaimed, until another worker claims it."""

    def _holders(self, job_id: bytes) -> list[tuple[Any, ...]]:
        return []

    def _force_waiting(self, settle: Settle) -> bool:
        waits = self._sql("select 1 from relet_ready where job_id = ? and epoch = ?", settle.job_id, settle.epoch)
        return bool(waits) and self._finish(settle, "ready")


class Resurrecting(FaultyStore):
    """Revive an ended session when its lease is renewed."""

    def renew(self, session_id: bytes, lease_us: int, beat: SessionStats, known: Any = None) -> SessionStatus:
        self._sql("update relet_session set ended_at = null where id = ?", session_id)
        renewed: SessionStatus = self._store.renew(session_id, lease_us, beat, known)
        return renewed


class LeasedByWorkersClock(FaultyStore):
    """Compute the lease deadline from the worker's skewed wall clock."""

    def open_session(self, info: Any, lease_us: int) -> int:
        now: int = self._store.open_session(info, lease_us)
        self._shift(info.id, info.worker)
        return now

    def renew(self, session_id: bytes, lease_us: int, beat: SessionStats, known: Any = None) -> SessionStatus:
        renewed: SessionStatus = self._store.renew(session_id, lease_us, beat, known)
        self._shift(session_id, self._sql("select worker from relet_session where id = ?", session_id)[0][0])
        return renewed

    def _shift(self, session_id: bytes, worker: str) -> None:
        skew = (-7, 0, 11)[int(worker[-1])] * SECOND
        self._sql("update relet_session set lease_until = lease_until + ? where id = ?", skew, session_id)


class ReclaimedOnSight(FaultyStore):
    """Reclaim sessions without checking that their lease has expired."""

    def reclaim_expired(self, cause: str = "") -> list[Any]:
        sessions = self._sql(
            "select id from relet_session where ended_at is null and renewed_at < ?", self._store.now() - SECOND
        )
        ended = [self._store.reclaim(session_id, cause) for (session_id,) in sessions]
        return [gone for gone in ended if gone is not None]


class LeakingSlots(FaultyStore):
    """Free concurrency slots before their jobs have finished."""

    def turn(self, session_id: bytes, settles: Any, updates: JobUpdates, request: ClaimRequest | None) -> TurnResult:
        answer: TurnResult = self._store.turn(session_id, settles, updates, request)
        self._sql("update relet_running set counted = null where session_id = ?", session_id)
        return answer


class ForgettingRateCounts(FaultyStore):
    """Forget the starts counted for a rate limit at every full second."""

    def turn(self, session_id: bytes, settles: Any, updates: JobUpdates, request: ClaimRequest | None) -> TurnResult:
        self._sql("delete from relet_tally where (step + 1) * window_us / 60 < ?", self._store.now() // SECOND * SECOND)
        answer: TurnResult = self._store.turn(session_id, settles, updates, request)
        return answer


class FreeBeforeTheEnd(FaultyStore):
    """Free a job's keyed limit slots as soon as the job is claimed."""

    def turn(self, session_id: bytes, settles: Any, updates: JobUpdates, request: ClaimRequest | None) -> TurnResult:
        answer: TurnResult = self._store.turn(session_id, settles, updates, request)
        self._sql("delete from relet_slot where job_id in (select job_id from relet_running)")
        self._sql("update relet_gate set next_at = 0")
        return answer


class TooManyProbes(FaultyStore):
    """Ignore running probe jobs when granting another probe."""

    def claim_probe(self, session_id: bytes, request: ClaimRequest, breakers: Any) -> ProbeClaim:
        self._sql("delete from relet_probe")
        probed: ProbeClaim = self._store.claim_probe(session_id, request, breakers)
        return probed


class ProbesForEver(FaultyStore):
    """Keep counting a probe job as running after its worker has died."""

    def claim_probe(self, session_id: bytes, request: ClaimRequest, breakers: Any) -> ProbeClaim:
        probed: ProbeClaim = self._store.claim_probe(session_id, request, breakers)
        self._sql("update relet_probe set session_id = null, until_at = 1 << 62")
        return probed


class PostponingForever(FaultyStore):
    """Forget which circuit breaker postponed a job."""

    def promote(self, limit: int) -> Any:
        self._sql("update relet_scheduled set breaker = null")
        return self._store.promote(limit)


class IgnoringDependencies(FaultyStore):
    """Drop the dependencies of enqueued jobs."""

    def enqueue(self, jobs: Any, batches: Any = ()) -> Any:
        return self._store.enqueue([replace(job, after=()) for job in jobs], batches)


class ForgettingChildren(FaultyStore):
    """Forget that running jobs have children waiting for them."""

    def turn(self, session_id: bytes, settles: Any, updates: JobUpdates, request: ClaimRequest | None) -> TurnResult:
        self._sql("update relet_running set flags = flags & ~2")
        answer: TurnResult = self._store.turn(session_id, settles, updates, request)
        return answer


class Miscounting(FaultyStore):
    """Omit failed jobs from the counts of their batch."""

    def turn(self, session_id: bytes, settles: Any, updates: JobUpdates, request: ClaimRequest | None) -> TurnResult:
        for settle in settles:
            if settle.to is State.DEAD:
                self._sql("update relet_running set flags = flags & ~8 where job_id = ?", settle.job_id)
        answer: TurnResult = self._store.turn(session_id, settles, updates, request)
        return answer


class Skipping(FaultyStore):
    """Skip a schedule's due times that passed while no worker was polling."""

    def fire_due(self, ids: Any, limit: int, skip: Any = ()) -> Any:
        now = self._store.now()
        self._sql(
            "update relet_schedule set settled_until = ? where settled_until < ?", now - 2 * SECOND, now - 2 * SECOND
        )
        return self._store.fire_due(ids, limit, skip)


class FiringAgain(FaultyStore):
    """Delete the records of recent firings, so that only a schedule's progress marker remains."""

    def fire_due(self, ids: Any, limit: int, skip: Any = ()) -> Any:
        self._sql("delete from relet_firing where due_at > ?", self._store.now() - SECOND)
        return self._store.fire_due(ids, limit, skip)


class SeatForTwo(FaultyStore):
    """Give the active role to every standby worker that requests it."""

    def take_seat(self, name: str, session_id: bytes) -> bool:
        self._sql("update relet_seat set session_id = null")
        return self._store.take_seat(name, session_id)

    def seat(self, name: str) -> Any:
        return replace(self._store.seat(name), holder=None, heir=None)


STORES: dict[str, tuple[type[FaultyStore], int]] = {
    "no fence": (NotFenced, 15),
    "fence by state only": (FencedByState, 15),
    "fence by id only": (FencedById, 15),
    "settle accepted after reclaim": (SettledAfterReclaim, 322),
    "renewal resurrects an ended session": (Resurrecting, 220),
    "lease from the worker's clock": (LeasedByWorkersClock, 0),
    "reclaim of good leases": (ReclaimedOnSight, 0),
    "a slot is free before its job has ended": (LeakingSlots, 0),
    "a rate that forgets": (ForgettingRateCounts, 0),
    "a key is free before its job has ended": (FreeBeforeTheEnd, 0),
    "more probes than may go out": (TooManyProbes, 4),
    "probes that died are still out": (ProbesForEver, 4),
    "postponed jobs stay asleep after the breaker closes": (PostponingForever, 4),
    "dependencies are ignored": (IgnoringDependencies, 1),
    "parents that forget their children": (ForgettingChildren, 1),
    "a batch that does not count failures": (Miscounting, 16),
    "due times that are passed over": (Skipping, 52),
    "two active workers for one seat": (SeatForTwo, 5),
    "a firing that is forgotten": (FiringAgain, 4),
}
"""Each faulty store with the seed at which the search starts, shortly before a seed that exposes the bug."""


# ── workers ───────────────────────────────────────────────────────────────────────────────────────────────────────
class Unfenced(Heartbeat):
    """A heartbeat that treats its lease as valid forever."""

    @property
    def deadline(self) -> int:
        return 2**62


class BlindToLostClaims(Consumer):
    """A consumer that never recovers claims whose reply was lost."""

    def handle_claim_list(self, held: Any, now: int, *, exact: bool = False, live: bool = True) -> None:
        super().handle_claim_list((), now, exact=exact, live=live)


def node_with(consumer: type[Consumer] = Consumer, heartbeat: type[Heartbeat] = Heartbeat) -> type[Node]:
    """Return a `Node` subclass with the consumer or the heartbeat replaced."""
    return type("PlantedNode", (Node,), {"consumer_type": consumer, "heartbeat_type": heartbeat})


WORKERS: dict[str, tuple[type[Node], int]] = {
    "claims whose answer was lost are never looked for": (node_with(consumer=BlindToLostClaims), 5),
    "the worker does not fence itself": (node_with(heartbeat=Unfenced), 117),
}
