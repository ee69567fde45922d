"""A store that a test fills with jobs in any state, without running a task."""

from typing import Any

from relet import State
from relet.clock import Ids
from relet.job.job import After, Claim, NewBatch, NewJob, Options
from relet.job.outcome import Ended
from relet.job.settlement import DeadReason, Settle
from relet.store.open import open_store
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobProgress, JobUpdates, JobUsage, Lane, SessionInfo
from relet.store.port.webhooks import DeliveryResult
from tests.support.units import SECOND

LEASE_US = 60 * SECOND


class SampleStore:
    """A store with one worker session, and methods that put jobs into the state that a test needs."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.store: Store = open_store(url)
        self.ids = Ids()
        self.session = self.open_session("worker-1")

    def open_session(self, worker: str, queues: tuple[str, ...] = (), lease_us: int = LEASE_US) -> bytes:
        session = self.ids.session()
        self.store.open_session(SessionInfo(session, worker, "host-1", 4711, queues, ("mail",), slots=4), lease_us)
        return session

    def add(self, count: int = 1, **given: Any) -> list[bytes]:
        """Enqueue jobs. Pass fields of `NewJob`, or the options `unique`, `order` and `tags` in place of `options`."""
        if options := {name: given.pop(name) for name in ("unique", "order", "tags") if name in given}:
            given["options"] = Options(**options)
        jobs = [NewJob(job_id, **{"task": "mail", **given}) for job_id in self.ids.jobs(count)]
        return [one.job_id for one in self.store.enqueue(jobs)]

    def run(self, count: int = 1, queue: str = "default", **given: Any) -> list[Claim]:
        """Enqueue jobs and claim them."""
        jobs = self.add(count, queue=queue, **given)
        want = ClaimRequest(count, (Lane(queue, -1),), (given.get("task", "mail"),))
        claims = self.store.turn(self.session, (), JobUpdates(), want).claims
        assert {claim.job_id for claim in claims} == set(jobs)
        return list(claims)

    def report_progress(self, claim: Claim, percent: float, message: str) -> None:
        notes = JobUpdates(progress=[JobProgress(claim.job_id, claim.epoch, percent, message)])
        self.store.turn(self.session, (), notes, None)

    def report_usage(self, claim: Claim, *entries: tuple[str, str, str], details: str | None = None) -> None:
        """Record what a run has consumed. Each entry has a kind, an amount and a unit."""
        usage = [JobUsage(claim.job_id, claim.epoch, n, *entry, details) for n, entry in enumerate(entries)]
        self.store.turn(self.session, (), JobUpdates(usage=usage), None)

    def end(self, claim: Claim, to: State, ended: Ended, **facts: Any) -> bytes:
        """Settle a claim."""
        settle = Settle(claim.job_id, claim.epoch, ended, to, flags=claim.flags, **facts)
        assert self.store.turn(self.session, [settle], JobUpdates(), None).answers == ("accepted",)
        return claim.job_id

    def succeed(self, result: str = '"ok"', **given: Any) -> bytes:
        return self.end(self.run(**given)[0], State.SUCCEEDED, Ended.SUCCESS, result=result)

    def die(self, error: str = "ValueError: boom", stack: str = "Traceback\n  line", **given: Any) -> bytes:
        claim = self.run(**given)[0]
        facts = {"error": error, "stack": stack, "dead_reason": DeadReason.PERMANENT}
        return self.end(claim, State.DEAD, Ended.FAILURE, **facts)

    def chain(self, count: int) -> list[bytes]:
        """Enqueue a chain of jobs, each of which depends on the previous job."""
        ids = self.ids.jobs(count)
        befores = [(), *((After(before),) for before in ids)]
        jobs = [NewJob(job_id, "mail", after=after) for job_id, after in zip(ids, befores, strict=False)]
        return [one.job_id for one in self.store.enqueue(jobs)]

    def batch(self, label: str, count: int) -> tuple[bytes, list[bytes]]:
        """Enqueue a batch, and return its id and the ids of its jobs."""
        batch = NewBatch(self.ids.job(), label)
        options = Options(batch=batch.id.hex())
        jobs = [NewJob(job_id, "mail", options=options) for job_id in self.ids.jobs(count)]
        return batch.id, [one.job_id for one in self.store.enqueue(jobs, [batch])]

    def die_next(self) -> bytes:
        """Claim the next job and fail it permanently."""
        (claim,) = self.store.turn(
            self.session, (), JobUpdates(), ClaimRequest(1, (Lane("default", -1),), ("mail",))
        ).claims
        return self.end(claim, State.DEAD, Ended.FAILURE, error="boom", dead_reason=DeadReason.PERMANENT)

    def fail_delivery(self, delivery_id: bytes, status: int, body: str) -> None:
        """Record an attempt to deliver a webhook, which the receiver answered with an error."""
        result = DeliveryResult(5_000, status, body, f"answered {status}")
        self.store.finish_delivery_attempt(delivery_id, self.store.begin_delivery_attempt(delivery_id), result)

    def state(self, job_id: bytes) -> State | None:
        row = self.store.insights.job(job_id)
        return row.state if row else None
