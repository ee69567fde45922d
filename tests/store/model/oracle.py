"""A reference model of the store in plain Python, without SQL or concurrency. It predicts the store's results.

Where the store is free to choose, such as the order of jobs that were requeued together, the oracle checks that the
choice is allowed and then adopts it.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from relet.errors import UniqueConflict
from relet.job.job import After, Claim, Counters, Flag, NewJob, ParentEnd
from relet.job.outcome import Ended
from relet.job.poison import HeldJob, assign_blame
from relet.job.settlement import Settle, SettleAnswer
from relet.job.state import State
from relet.rules.limits.limits import LimitTally, QueueRule, used
from relet.store.jobs.recovery import TOO_MANY_SUSPICIONS
from relet.store.port.values import Enqueued

WAITING = (State.SCHEDULED, State.READY)
NOT_RUN = (State.WAITING, *WAITING)
STORE_ADDED_FLAGS = int(Flag.PARENT | Flag.COUNTED)
"""Flags that the store may add to a claim, which do not come from the job's own definition."""
TAKEN_BACK = (Ended.LOST, Ended.RELEASE)


@dataclass
class Trace:
    """The session and the outcome of one finished claim."""

    session: bytes
    word: str


@dataclass
class Job:
    """A job and its current state."""

    new: NewJob
    state: State
    place: int = 0
    """The job's position in its queue and priority.

    Lower is earlier, and equal positions may be claimed in any order.
    """
    run_at: int = 0
    counters: Counters = field(default_factory=Counters)
    epoch: int = 0
    session: bytes | None = None
    claimed_at: int = 0
    ended_at: int = 0
    result: str | None = None
    traces: dict[int, Trace] = field(default_factory=dict)
    edges: dict[bytes, After] = field(default_factory=dict)
    """The dependencies that the job is still waiting for, by parent id."""

    @property
    def finished(self) -> bool:
        """Whether the job has succeeded or was cancelled. A dead letter does not count as finished."""
        return self.state in (State.SUCCEEDED, State.CANCELLED)

    @property
    def key(self) -> tuple[str, str] | None:
        """The job's unique key together with its task name, or None if it has no key."""
        unique = self.new.options.unique
        return None if unique is None else (self.new.task, unique)


@dataclass
class Session:
    """A worker session and its lease."""

    lease_until: int
    ended: bool = False


@dataclass
class Batch:
    """The job counters of a batch."""

    total: int
    open: int
    succeeded: int = 0
    dead: int = 0
    cancelled: int = 0
    ended_at: int | None = None

    @property
    def outcome(self) -> str:
        """The outcome of the closed batch. It is "dead" if retrying its dead jobs could still make it succeed."""
        if self.cancelled:
            return "failed"
        return "dead" if self.dead else "succeeded"

    @property
    def is_closed(self) -> bool:
        """Whether the batch has ended, and no job has been retried since."""
        return self.ended_at is not None and self.open <= 0


class Oracle:
    """An in-memory model of the whole store."""

    def __init__(self, now: int) -> None:
        self.now = now
        self.jobs: dict[bytes, Job] = {}
        self.sessions: dict[bytes, Session] = {}
        self.paused: set[str] = set()
        self.cancels: dict[bytes, str] = {}
        self.batches: dict[bytes, Batch] = {}
        self.rules: dict[str, QueueRule] = {}
        self.tallies: dict[str, list[LimitTally]] = {}
        self.enqueued = 0
        self.forgotten = 0
        self._last = 0

    # ── producing ─────────────────────────────────────────────────────────────────────────────────────────────────
    def enqueue(self, new: NewJob) -> Enqueued:
        """Enqueue one job. Raises `UniqueConflict` if its key is taken and it asks for an error."""
        if new.id in self.jobs:
            return Enqueued(new.id, True)
        holder = self.holder(new)
        asked = holder is not None and holder.new.id in self.cancels
        if holder is not None and asked and holder.state is State.RUNNING:
            new = replace(new, after=(After(holder.new.id, ParentEnd.END),))
        elif holder is not None and holder.state in NOT_RUN and (asked or new.on_conflict == "replace"):
            new = self._in_place_of(holder, new)
        elif holder is not None:
            return self._occupied(new, holder)
        delay_us = max(new.delay_us, new.debounce_us if new.on_conflict == "debounce" else 0)
        job = self.jobs[new.id] = Job(new, State.READY)
        self.enqueued += 1
        if new.after:
            job.state, job.run_at = State.WAITING, self.now + delay_us
            job.edges = {after.parent_id: after for after in new.after}
        elif delay_us > 0:
            self._schedule(job, delay_us)
        else:
            self._enqueue_at_back(job)
        return Enqueued(new.id, True)

    def _in_place_of(self, old: Job, new: NewJob) -> NewJob:
        """Cancel `old` and return `new` as its replacement.

        The children of `old` now wait for `new`, and `new` waits for any running job with the same unique key.
        """
        ahead = [after for after in old.edges.values() if self.jobs[after.parent_id].key == old.key]
        for job in self.jobs.values():
            if old.new.id in job.edges:
                mine = job.edges[new.id] = job.edges.pop(old.new.id)._replace(parent_id=new.id)
                kept = (after for after in job.new.after if after.parent_id != old.new.id)
                job.new = replace(job.new, after=(*kept, mine))
        self._end(old, State.CANCELLED)
        return replace(new, after=tuple(ahead))

    def enqueue_bound(self, news: Sequence[NewJob], batch: bytes | None) -> list[Enqueued]:
        """Enqueue jobs with dependencies, parents first. The jobs that name `batch` become its members."""
        self._last += 1
        answers = [self.enqueue(new) for new in news]
        if batch is not None:
            total = sum(new.options.batch == batch.hex() for new in news)
            self.batches[batch] = Batch(total, total, ended_at=None if total else self.now)
        for new in news:
            for parent in new.after:
                self._apply_earlier_outcome(self.jobs[new.id], parent.parent_id)
        return answers

    def _apply_earlier_outcome(self, child: Job, parent: bytes) -> None:
        """Apply a parent's outcome to a new child, if the parent finished before the child was enqueued."""
        if parent in self.batches and self.batches[parent].is_closed:
            self._apply_parent_outcome(child, parent, self.batches[parent].outcome)
        elif parent in self.jobs and self.jobs[parent].state.ended:
            self._apply_parent_outcome(child, parent, self.jobs[parent].state)

    def _occupied(self, new: NewJob, holder: Job) -> Enqueued:
        if new.on_conflict == "raise":
            raise UniqueConflict("taken", key="", holder=None)  # type: ignore[arg-type]  # only its kind is compared
        if new.on_conflict == "debounce" and holder.state in WAITING:
            self._schedule(holder, max(new.debounce_us, new.delay_us))
        elif new.on_conflict == "debounce" and holder.state is State.WAITING:
            holder.run_at = self.now + max(new.debounce_us, new.delay_us)
        return Enqueued(holder.new.id, False)

    def holder(self, new: NewJob) -> Job | None:
        """Return the unfinished job that holds the unique key of `new`. If there are several, return the newest."""
        wanted = Job(new, State.READY).key
        live = (job for job in reversed(self.jobs.values()) if not job.state.ended)
        return None if wanted is None else next((job for job in live if job.key == wanted), None)

    # ── sessions ──────────────────────────────────────────────────────────────────────────────────────────────────
    def open(self, session: bytes, lease_us: int) -> None:
        """Open a session."""
        self.sessions[session] = Session(self.now + lease_us)

    def live(self, session: bytes) -> bool:
        """Return whether the session is open and its lease is valid, so that it may claim jobs."""
        found = self.sessions[session]
        return not found.ended and found.lease_until > self.now

    def renew(self, session: bytes, lease_us: int) -> bool:
        """Extend the session's lease, and return whether the session is live afterwards."""
        found = self.sessions[session]
        if not found.ended:
            found.lease_until = self.now + lease_us
        return self.live(session)

    def held(self, session: bytes) -> set[tuple[bytes, int]]:
        """Return the job id and the claim number of each claim that the session holds."""
        return {(job.new.id, job.epoch) for job in self._running(session)}

    def _running(self, session: bytes) -> list[Job]:
        return [job for job in self.jobs.values() if job.state is State.RUNNING and job.session == session]

    def end_session(self, session: bytes, ended: Ended) -> tuple[int, int, int] | None:
        """End the session and release its jobs.

        Return the numbers of requeued, dead and cancelled jobs, or None if the session had already ended.
        """
        self._last += 1
        return self._end_session(session, ended)

    def _end_session(self, session: bytes, ended: Ended) -> tuple[int, int, int] | None:
        found = self.sessions[session]
        if found.ended:
            return None
        found.ended = True
        counts = [0, 0, 0]
        held = self._running(session)
        suspects = [
            HeldJob(job.new.id, 0, job.counters.suspicions, job.claimed_at)
            for job in held
            if ended is Ended.LOST and job.new.id not in self.cancels
        ]
        spared, later = assign_blame(suspects, self.now)
        for job in held:
            job.traces[job.epoch] = Trace(session, ended)
            counts[self._give_back(job, suspicion=ended is Ended.LOST and job.new.id not in spared)] += 1
            if job.new.id in later:
                self._schedule(job, later[job.new.id])
        return counts[0], counts[1], counts[2]

    def _give_back(self, job: Job, *, suspicion: bool) -> int:
        if job.new.id in self.cancels:
            self._end(job, State.CANCELLED)
            return 2
        suspicions = job.counters.suspicions + suspicion
        if suspicions >= TOO_MANY_SUSPICIONS:
            self._end(job, State.DEAD)
            return 1
        job.counters = job.counters._replace(suspicions=suspicions, releases=job.counters.releases + 1)
        job.state, job.session, job.place = State.READY, None, -self._last
        return 0

    def reclaim_expired(self) -> dict[bytes, tuple[int, int, int]]:
        """End all sessions whose lease has expired, in any order."""
        self._last += 1
        lapsed = [s for s, found in self.sessions.items() if not found.ended and found.lease_until <= self.now]
        ended = {session: self._end_session(session, Ended.LOST) for session in lapsed}
        return {session: counts for session, counts in ended.items() if counts is not None}

    # ── claiming and settling ──
    def claim(self, session: bytes, lanes: Sequence[tuple[str, int]], limit: int, claims: Sequence[Claim]) -> None:
        """Check that the store's claims are allowed, and apply them to the model."""
        got = [self.jobs[claim.job_id] for claim in claims]
        assert all(job.state is State.READY for job in got), "claimed a job that was not ready"
        if self.live(session):
            self._check_order(session, lanes, limit, got)
        else:
            assert got == [], "claimed jobs for a session that is not live"
        for job, claim in zip(got, claims, strict=True):
            job.epoch += 1
            job.state, job.session, job.claimed_at = State.RUNNING, session, self.now
            assert (claim.epoch, claim.counters, claim.claimed_at) == (job.epoch, job.counters, self.now)
            assert (claim.cancel, claim.flags | STORE_ADDED_FLAGS) == (
                self.cancels.get(claim.job_id),
                job.new.flags | STORE_ADDED_FLAGS,
            )
        for queue, rule in self.rules.items():
            units = sum(job.new.queue == queue for job in got)
            self.tallies[queue] += [LimitTally(rate.window_us, rate.step(self.now), units) for rate in rule.rates]

    def _check_order(self, session: bytes, lanes: Sequence[tuple[str, int]], limit: int, got: list[Job]) -> None:
        """Check that the claimed jobs were next in their lanes (queue and priority), and that as many as possible were
        claimed.

        Without queue limits, the lanes must also be served in the requested order.
        """
        ready = {lane: sorted(self._ready(*lane), key=lambda job: job.place) for lane in lanes}
        room = {queue: self._capacity(session, queue, limit) for queue in {queue for queue, _ in lanes}}
        if not self.rules:
            allowed = [job for lane in lanes for job in ready[lane]]
            assert list(map(_claim_order_key, got)) == list(map(_claim_order_key, allowed[:limit])), (
                "claimed jobs out of order"
            )
            return
        might = 0
        for queue, most in room.items():
            there = [job for lane in lanes if lane[0] == queue for job in ready[lane]]
            mine = [job for job in got if job.new.queue == queue]
            assert list(map(_claim_order_key, mine)) == list(map(_claim_order_key, there[: len(mine)])), (
                "claimed jobs out of order"
            )
            assert len(mine) <= most, "claimed more jobs than the queue's limit allows"
            might += min(most, len(there))
        assert len(got) == min(limit, might), "claimed fewer jobs than possible"

    def _capacity(self, session: bytes, queue: str, most: int) -> int:
        """Return how many jobs of the queue the session may start under the queue's limits."""
        rule = self.rules.get(queue, QueueRule())
        running = [job.session for job in self.jobs.values() if (job.state, job.new.queue) == (State.RUNNING, queue)]
        rooms = [most]
        if rule.concurrency is not None:
            rooms.append(rule.concurrency - len(running))
        if rule.per_worker is not None:
            rooms.append(rule.per_worker - running.count(session))
        rooms += [rate.units - used(rate, self.tallies[queue], self.now) for rate in rule.rates]
        return max(0, min(rooms))

    def limit(self, queue: str, rule: QueueRule) -> None:
        """Set the queue's limit. Counts are kept for rate windows that the new rule also has."""
        windows = {rate.window_us for rate in rule.rates}
        self.tallies[queue] = [tally for tally in self.tallies.get(queue, ()) if tally.window_us in windows]
        self.rules[queue] = rule
        if not rule.active:
            del self.rules[queue]

    def _ready(self, queue: str, rank: int) -> Iterable[Job]:
        if queue in self.paused:
            return []
        ready = (job for job in self.jobs.values() if job.state is State.READY)
        return [job for job in ready if (job.new.queue, -job.new.priority) == (queue, rank)]

    def settle(self, session: bytes, settles: Sequence[Settle]) -> tuple[SettleAnswer, ...]:
        """Settle the claims that are still valid. Jobs that are released in the same call are requeued in any order."""
        self._last += 1
        return tuple(self._settle(session, settle) for settle in settles)

    def _settle(self, session: bytes, settle: Settle) -> SettleAnswer:
        job = self.jobs.get(settle.job_id)
        if job is None:
            return SettleAnswer.EXPIRED
        if (job.state, job.session, job.epoch) != (State.RUNNING, session, settle.epoch):
            return self._answer_stale_settle(job, session, settle)
        job.traces[job.epoch] = Trace(session, settle.ended)
        job.counters = settle.counters
        if settle.to.ended:
            self._end(job, settle.to, settle.result)
        elif settle.to is State.SCHEDULED:
            self._schedule(job, settle.delay_us)
        else:
            job.state, job.place = State.READY, -self._last
        job.session = session if job.state.ended else None
        return SettleAnswer.ACCEPTED

    def _answer_stale_settle(self, job: Job, session: bytes, settle: Settle) -> SettleAnswer:
        trace = job.traces.get(settle.epoch)
        if trace is None or trace.session != session:
            return SettleAnswer.FENCED
        return SettleAnswer.FENCED if trace.word in TAKEN_BACK and trace.word != settle.ended else SettleAnswer.REPLAYED

    # ── maintenance and operators ──
    def promote(self, limit: int) -> dict[str, int]:
        """Make up to `limit` due jobs ready, and return their counts by queue."""
        scheduled = [job for job in self.jobs.values() if job.state is State.SCHEDULED and job.run_at <= self.now]
        counts: dict[str, int] = {}
        for job in sorted(scheduled, key=lambda job: (job.run_at, job.new.id))[:limit]:
            self._enqueue_at_back(job)
            counts[job.new.queue] = counts.get(job.new.queue, 0) + 1
        return counts

    def prune(self, older_us: int, limit: int, gone: set[bytes]) -> int:
        """Check and apply the store's pruning of old finished jobs.

        Dead letters are kept, and the store chooses the order.
        """
        needed = {parent for job in self.jobs.values() if not job.finished for parent in self._needed_parents(job)}
        batches = {parent.hex() for parent in needed}
        needed |= {job.new.id for job in self.jobs.values() if job.new.options.batch in batches}
        finished = (job for job in self.jobs.values() if job.finished and job.new.id not in needed)
        old = {job.new.id for job in finished if job.ended_at < self.now - older_us}
        assert gone <= old, "pruned a job that must be kept"
        for job_id in gone:
            del self.jobs[job_id]
        self.cancels = {
            j: reason for j, reason in self.cancels.items() if j in self.jobs and not self.jobs[j].state.ended
        }
        self.forgotten += len(gone)
        return min(len(old), limit)

    def _needed_parents(self, job: Job) -> list[bytes]:
        """Return a job's parents, except for an earlier job with its unique key, which it only had to wait for."""
        same_key = {other.new.id for other in self.jobs.values() if job.key is not None and other.key == job.key}
        return [after.parent_id for after in job.new.after if after.parent_id not in same_key]

    def forget_batches(self, older_us: int, gone: set[bytes]) -> None:
        """Check and apply the store's pruning of old finished batches. A batch that a job waits for must be kept."""
        awaited = {parent for job in self.jobs.values() for parent in job.edges}
        for batch in gone:
            ended_at = self.batches[batch].ended_at
            assert ended_at is not None and ended_at < self.now - older_us and batch not in awaited  # noqa: PT018
            del self.batches[batch]

    def cancel(self, job_id: bytes, reason: str) -> State | None:
        """Cancel a pending job, or record a cancel request for a running job."""
        self._last += 1
        job = self.jobs.get(job_id)
        if job is None:
            return None
        found = job.state
        if found is State.RUNNING:
            self.cancels.setdefault(job_id, reason)
            return found
        if found in (State.WAITING, *WAITING):
            self._end(job, State.CANCELLED)
        self.cancels.pop(job_id, None)
        return found

    def prioritize(self, job_id: bytes, priority: int) -> State | None:
        """Change the priority of a pending job."""
        job = self.jobs.get(job_id)
        if job is None or job.state not in (State.WAITING, *WAITING):
            return None if job is None else job.state
        if job.new.priority != priority:
            job.new = replace(job.new, priority=priority)
            if job.state is State.READY:
                self._enqueue_at_back(job)
        return job.state

    def snooze(self, job_id: bytes, run_at: int | None) -> State | None:
        """Set the run time of a pending job. None means as soon as possible."""
        job = self.jobs.get(job_id)
        if job is None:
            return None
        found = job.state
        if found in (State.WAITING, *WAITING):
            job.run_at = run_at or 0
        if found is State.SCHEDULED and run_at is None:
            self._enqueue_at_back(job)
        elif found is State.READY and run_at is not None:
            job.state = State.SCHEDULED
        return found

    def honour_cancels(self) -> int:
        """Cancel the jobs that were requeued despite a cancel request, and return their number."""
        waiting = [job_id for job_id in self.cancels if self.jobs[job_id].state in WAITING]
        ended = [job_id for job_id in self.cancels if self.jobs[job_id].state.ended]
        for job_id in [*waiting, *ended]:
            self.cancel(job_id, "")
        return len(waiting)

    def retry_dead(self, job_id: bytes) -> bool:
        """Make a dead job ready again. Raises `UniqueConflict` if another job holds its unique key."""
        job = self.jobs.get(job_id)
        if job is None or job.state is not State.DEAD:
            return False
        if self.holder(job.new) is not None:
            raise UniqueConflict("taken", key="", holder=None)  # type: ignore[arg-type]  # only its kind is compared
        job.counters, job.session = Counters(), None
        if (batch := self._batch_of(job)) is not None:
            batch.open, batch.dead = batch.open + 1, batch.dead - 1
        self.cancels.pop(job_id, None)
        self._enqueue_at_back(job)
        return True

    # ── state changes ──
    def _enqueue_at_back(self, job: Job) -> None:
        self._last += 1
        job.state, job.place = State.READY, self._last

    def _schedule(self, job: Job, delay_us: int) -> None:
        job.state, job.run_at, job.session = State.SCHEDULED, self.now + delay_us, None

    def _end(self, job: Job, state: State, result: str | None = None) -> None:
        job.state, job.ended_at, job.result = state, self.now, result
        job.edges = {}
        failing = False
        if (batch := self._batch_of(job)) is not None:
            batch.open -= 1
            batch.succeeded += state is State.SUCCEEDED
            batch.dead += state is State.DEAD
            batch.cancelled += state is State.CANCELLED
            failing = state is not State.SUCCEEDED
        self._apply_outcome_to_children(job.new.id, state)
        name = bytes.fromhex(job.new.options.batch or "")
        if batch is not None and batch.open <= 0:
            batch.ended_at = self.now if batch.ended_at is None else batch.ended_at
            self._apply_outcome_to_children(name, batch.outcome)
        elif failing:
            self._apply_outcome_to_children(name, "failed", ParentEnd.FAILURE)

    # ── jobs that wait for others ─────────────────────────────────────────────────────────────────────────────────
    def _batch_of(self, job: Job) -> Batch | None:
        return None if job.new.options.batch is None else self.batches.get(bytes.fromhex(job.new.options.batch))

    def _apply_outcome_to_children(self, parent: bytes, outcome: str, need: ParentEnd | None = None) -> None:
        waiting = [job for job in self.jobs.values() if parent in job.edges]
        for child in waiting:
            if parent in child.edges and need in (None, child.edges[parent].when):
                self._apply_parent_outcome(child, parent, outcome)

    def _apply_parent_outcome(self, child: Job, parent: bytes, outcome: str) -> None:
        """Apply a parent's outcome to one waiting child."""
        edge = child.edges.get(parent)
        if edge is None or (edge.hold and outcome == State.DEAD):
            return
        del child.edges[parent]
        if edge.when is not ParentEnd.END and (outcome == State.SUCCEEDED) is not (edge.when is ParentEnd.SUCCESS):
            self._end(child, State.CANCELLED)
        elif not child.edges and child.run_at > self.now:
            child.state = State.SCHEDULED
        elif not child.edges:
            child.state, child.place = State.READY, self._last


def _claim_order_key(job: Job) -> tuple[str, int, int]:
    return job.new.queue, -job.new.priority, job.place
