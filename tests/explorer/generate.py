"""Draw the operations of a random program while it runs, so that each has something to act on."""

from itertools import count
from random import Random
from typing import Any

from tests.explorer.actions import ACTIONS
from tests.explorer.calls import CallSource
from tests.explorer.explorer import Explorer
from tests.explorer.history import UNFINISHED
from tests.explorer.program import Act, Emit, Enqueue, Maintain, Operation, Post, Reclaim, Relay, Upsert, Work
from tests.explorer.themes import Style

ENOUGH_JOBS = 6


class OperationSource:
    """Draws the operations of one program. A method that draws one returns None if it would have nothing to do."""

    def __init__(self, explorer: Explorer, style: Style, rng: Random, first_number: int) -> None:
        self._explorer = explorer
        self._history = explorer.history
        self._style = style
        self._rng = rng
        self._numbers = count(first_number)
        self._calls = CallSource(style, rng, self._numbers)

    def draw(self, at: int) -> Operation:
        style = self._style
        weights = {
            self._produce: 4,
            self._work: 8,
            self._maintain: 4 if style.has("flows", "trees", "mailbox", "handlers", "supersede") else 2,
            self._act: len(style.actions),
            self._reclaim: 3 if style.loses_workers else 0,
            self._prune: 1 if style.prunes else 0,
            self._relay: 5 if style.has("outbox") or "atomic_with_outbox" in style.tasks else 0,
        }
        while True:
            (draw,) = self._rng.choices(list(weights), list(weights.values()))
            if operation := draw(at):
                return operation

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def _produce(self, at: int) -> Operation | None:
        scheduler = self._explorer.scheduler
        is_congested = any(scheduler.owners_of(execution.blockers) for execution in scheduler.active)
        if (is_congested or len(self._history.jobs_in(*UNFINISHED)) >= ENOUGH_JOBS) and self._chance(0.7):
            return None
        tx = self._rng.choice(self._style.transactions)
        request = {"at": at, "tx": tx, "rolls_back": bool(tx and self._history.jobs) and self._chance(0.15)}
        if self._style.has("mailbox"):
            request["tx"] = tx or "read_committed"
            return Post(message=f"m{next(self._numbers)}", then=self._rng.choice(self._style.after_message), **request)
        if self._style.has("schedule"):
            return self._use_schedule(at) if self._history.calls and self._chance(0.8) else self._upsert(request)
        if self._style.has("flows") and self._history.jobs and self._chance(0.4):
            return Emit(**request)
        return self._enqueue(request)

    def _enqueue(self, request: dict[str, Any]) -> Enqueue:
        batch = f"b{next(self._numbers)}" if self._style.has("batch") and self._chance(0.5) else None
        parents = list(self._history.calls)[-4:]  # A batch has the name of its callback.
        calls = [self._calls.draw(parents) for _ in range(self._rng.choice((2, 3) if batch else (1, 1, 1, 2)))]
        has_other_keys = any("idempotency_key" in call.options for call in calls)
        one_by_one = len(calls) > 1 and not has_other_keys and self._chance(0.5)
        if one_by_one:  # The application takes its keys in sorted order, so that any deadlock is Relet's.
            calls.sort(key=lambda call: call.unique_key or ())
        return Enqueue(calls=tuple(calls), batch=batch, one_by_one=one_by_one, **request)

    def _upsert(self, request: dict[str, Any]) -> Upsert:
        overlap = self._rng.choice(("skip", "queue"))
        return Upsert(call=self._calls.draw(()), overlap=overlap, catchup=self._rng.choice(("latest", 3)), **request)

    def _use_schedule(self, at: int) -> Operation:
        if self._chance(0.5):
            return Maintain(at=at, tasks=("fire",), ticks=True)
        return Act(at=at, action=self._rng.choice(("trigger", "backfill")))

    def _work(self, at: int) -> Work | None:
        worker = self._rng.choice(self._explorer.workers)
        if worker.execution or not (worker.held or self._history.jobs_in("ready")):
            return None
        releases = self._style.loses_workers and self._chance(0.1)
        return Work(
            at=at, worker=worker.number, limit=self._rng.choice((1, 3)), holds=self._chance(0.6), releases=releases
        )

    def _reclaim(self, at: int) -> Reclaim | None:
        worker = self._rng.choice(self._explorer.workers)
        if not ((worker.held or worker.execution) and self._history.jobs_in("ready", "running")):
            return None
        return Reclaim(at=at, worker=worker.number, cause=self._rng.choice(("killed", "left", "expired")))

    def _maintain(self, at: int) -> Maintain | None:
        states = ("waiting", "scheduled", "ready") if self._style.has("rates", "expiry") else ("waiting", "scheduled")
        if self._style.has("handlers", "supersede"):
            states += ("ready", "dead", "cancelled")
        if all(job.is_undo for job in self._history.jobs_in(*states)):
            return None
        tasks = ["resolve"]
        if self._style.has("flows", "trees", "mailbox"):
            tasks.append("deliver")
        if self._style.has("handlers", "supersede"):
            tasks += self._rng.choice((["notices"], ["cancels"], ["cancels", "notices"]))
        if self._style.has("fair"):
            tasks.append("wake held")
        extra = self._rng.choice(("fan out", "fan out", "fan out", "cancels", "sweep lines", "repair"))
        return Maintain(at=at, tasks=(*tasks, "promote", extra), ticks=self._chance(0.5))

    def _prune(self, at: int) -> Maintain | None:
        return Maintain(at=at, tasks=("prune",)) if self._history.jobs_in("succeeded", "cancelled", "dead") else None

    def _relay(self, at: int) -> Relay | None:
        prunes_receipts = self._style.has("receipts") and self._chance(0.3)
        if not (prunes_receipts or self._explorer.server.outbox_rows("select from jobs_outbox")):
            return None
        return Relay(at=at, dies=self._chance(0.2), prunes_receipts=prunes_receipts)

    def _act(self, at: int) -> Act | None:
        action = self._rng.choice(self._style.actions)
        states = ACTIONS[action].states
        if not states:
            return Act(at=at, action=action) if self._history.jobs else None
        labels = [job.label for job in self._history.jobs_in(*states) if not job.is_undo]
        return Act(at=at, action=action, job=self._rng.choice(labels)) if labels else None
