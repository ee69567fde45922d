"""The invariant checker of the simulation.

It observes every store call and every job run, and raises `Violation` at the first wrong one. It trusts neither the
store nor the workers, and tracks the valid claims and the lease deadlines itself.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Any

from relet.job.job import After, NewBatch, NewJob, ParentEnd
from relet.job.outcome import Ended
from relet.job.settlement import Settle, SettleAnswer
from relet.job.state import State
from relet.rules.limits.limits import QueueRule
from relet.store.port.values import Reclaimed, TurnResult
from tests.simulation.breakers import BreakerModel
from tests.simulation.keyed_limits import Start, Starts, most_within
from tests.simulation.standby import SeatModel
from tests.simulation.world import Process, World

Key = tuple[bytes, int]


class Violation(AssertionError):
    """An invariant is broken."""


@dataclass
class JobRecord:
    """The checker's record of one job."""

    epoch: int = 0
    standing: tuple[bytes, int] | None = None
    """The (session, claim number) of the job's current claim."""
    late: bool = False
    """Whether the current claim was made after the worker's call had timed out, so that no slot was reserved for it."""
    fresh: bool = True
    """Whether the job has not started since it was enqueued or rescheduled."""
    ends: int = 0
    """Number of accepted final settles since the last manual retry."""
    settled: set[int] = field(default_factory=set[int])
    start: Start | None = None
    """The start that the current claim has taken from the queue's rate, until its function begins."""
    returned: set[int] = field(default_factory=set[int])
    """Claim numbers of the runs whose function returned."""


class InvariantChecker:
    """Check the invariants of one simulation while it runs."""

    def __init__(self, world: World, lease_us: int, slots: int) -> None:
        self._world = world
        self._lease_us = lease_us
        self._slots = slots
        self.jobs: dict[bytes, JobRecord] = {}
        self.leases: dict[bytes, int] = {}
        """The lease deadline of each session, in true time."""
        self.ended: set[bytes] = set()
        self.process_of: dict[bytes, Process] = {}
        self.log: list[str] = []
        self.refused = 0
        """Number of settles that the store rejected because their claim was no longer valid."""
        self.unheard_of: set[bytes] = set()
        """Sessions that were opened after the worker's call had timed out. The worker never learns of them."""
        self.rule = QueueRule()
        """The current limits of the queue."""
        self.starts: dict[int, list[Start]] = {}
        """Job starts by rate window length, recorded since a rate with that window was set."""
        self.keys = Starts(world)
        self.circuits = BreakerModel()
        self.turns = SeatModel()
        self.after: dict[bytes, tuple[After, ...]] = {}
        self.members: dict[bytes, list[bytes]] = {}
        """The jobs of each batch."""
        self.succeeded: set[bytes] = set()
        self.cancelled: set[bytes] = set()
        """Jobs whose cancellation was requested."""
        self.late = False
        """Whether the current store call is executed after its caller has timed out."""

    def note(self, text: str) -> None:
        """Add a line to the log that is shown for a failed seed."""
        self.log.append(f"{self._world.now / 1e6:10.6f} {text}")

    def _require(self, holds: bool, what: str) -> None:
        if not holds:
            self.note(f"VIOLATION {what}")
            raise Violation(what)

    # ── store calls ───────────────────────────────────────────────────────────────────────────────────────────────
    def executed(self, process: Process, method: str, args: tuple[Any, ...], answer: Any) -> None:
        """Record and check a call that the store has just executed."""
        match method:
            case "open_session":
                self.note(f"{process.name} opens {_short(args[0].id)}")
                self.leases[args[0].id] = self._world.now + args[1]
                self.process_of[args[0].id] = process
                self.turns.opened(args[0].id, args[0].seat)
                if self.late:
                    self.unheard_of.add(args[0].id)
            case "renew" | "poll_session":
                self._heard(args[0], answer.live, extends=method == "renew")
            case "take_seat":
                if answer:
                    self.note(f"{process.name} takes the seat")
                    wrong = self.turns.taken(args[1], self.ended)
                    self._require(not wrong, wrong)
            case "leave_seat":
                self.turns.left(args[1])
            case "turn":
                self._turned(process, args[0], args[1], answer)
            case "claim_probe":
                self.circuits.record_states(answer.breakers, self._world.now)
                self._turned(process, args[0], (), answer.turned)
                self._probed(process, args[2], answer.turned)
            case "declare_breakers":
                self.circuits.rules = args[0]
            case "report_outcomes":
                self.circuits.record_reports(args[0])
                self.circuits.record_states(answer, self._world.now)
            case "open_breaker" | "close_breaker":
                self.note(f"a person does {method}")
                self.circuits.record_states([answer] if answer else [], self._world.now)
            case "end_session":
                self._ended(process, args[0], answer)
            case "reclaim":
                self._require(not self.process_of[args[0]].alive, "a session was reclaimed whose process lives")
                self._ended(process, args[0], answer)
            case "reclaim_expired":
                for gone in answer:
                    self._check_lease_expired(gone.session_id)
                    self._ended(process, gone.session_id, gone)
            case "enqueue":
                self._enqueued(*args)
            case "cancel":
                self.cancelled.add(args[0])
            case "set_limit":
                self.keys.rules[args[0]] = answer
            case "limit_queue":
                self._limited(answer)
            case "retry_dead":
                if answer:
                    self.jobs[args[0]].ends = 0
            case _:
                return

    def _enqueued(self, jobs: list[NewJob], batches: Sequence[NewBatch] = ()) -> None:
        self.keys.enqueued(jobs)
        self.after |= {job.id: job.after for job in jobs if job.after}
        for batch in batches:
            self.members[batch.id] = [job.id for job in jobs if job.options.batch == batch.id.hex()]

    def _check_parents(self, job_id: bytes, name: str) -> None:
        """Check invariant I10: the job's parents have finished with the required outcome.

        A parent that was never claimed is assumed to be skipped, which is verified at the end.
        """
        for parent, need, _ in self.after.get(job_id, ()):
            if need is ParentEnd.FAILURE:
                continue
            for one in self.members.get(parent, [parent]):
                seen = self.jobs.get(one, JobRecord())
                ended = seen.ends > 0 or one in self.cancelled or seen.epoch == 0
                self._require(
                    ended and seen.standing is None,
                    f"I10: {name} was claimed before {_short(one)}, which it comes after, has ended",
                )
                self._require(
                    need is ParentEnd.END or one in self.succeeded,
                    f"I10: {name} was claimed after {_short(one)}, which has not succeeded",
                )

    def _heard(self, session: bytes, live: bool, *, extends: bool) -> None:
        self._require(
            not (live and session in self.ended), f"session {_short(session)} has ended but was reported as live"
        )
        if extends and live:
            self.leases[session] = self._world.now + self._lease_us

    def _turned(self, process: Process, session: bytes, settles: tuple[Settle, ...], answer: TurnResult) -> None:
        self._require(
            not (answer.live and session in self.ended), f"a turn of {_short(session)}, which has ended, counts as live"
        )
        for settle, result in zip(settles, answer.answers, strict=True):
            self.note(f"{process.name} settles {_short(settle.job_id)}/{settle.epoch} as {settle.ended}: {result}")
            if result is SettleAnswer.ACCEPTED:
                self._settled(session, settle)
            self.refused += result is SettleAnswer.FENCED
        for claim in answer.claims:
            self._claimed(process, session, claim.job_id, claim.epoch)
            self._check_queue_limits(session, claim.job_id, claim.claimed_at)
            self._check_keyed_limits(claim.job_id, claim.claimed_at)
        standing = (seen for seen in self.jobs.values() if not seen.late)
        held = sum(seen.standing is not None and seen.standing[0] == session for seen in standing)
        self._require(held <= self._slots, f"{process.name} holds {held} jobs in {self._slots} slots")

    def _probed(self, process: Process, asked: Collection[str], answer: TurnResult) -> None:
        for claim in answer.claims:
            self.note(f"{process.name} tries {_short(claim.job_id)}/{claim.epoch} as a probe")
        standing = {(job_id, seen.epoch) for job_id, seen in self.jobs.items() if seen.standing is not None}
        wrong = self.circuits.granted(asked, answer.claims, answer.now, standing)
        self._require(not wrong, wrong)

    def _settled(self, session: bytes, settle: Settle) -> None:
        seen = self.jobs.setdefault(settle.job_id, JobRecord())
        name = f"{_short(settle.job_id)}/{settle.epoch}"
        self._require(
            seen.standing == (session, settle.epoch),
            f"I3: the settle of {name} by {_short(session)} was accepted, but {seen.standing} stands",
        )
        self._require(settle.epoch not in seen.settled, f"{name} was settled twice")
        if settle.ended is Ended.SUCCESS:
            self._require(settle.epoch in seen.returned, f"I5: {name} succeeded, but its body has not returned")
        for starts in self.starts.values() if not settle.started else ():  # The claim gives its start back.
            starts[:] = [start for start in starts if start is not seen.start]
        seen.standing = None
        seen.settled.add(settle.epoch)
        if settle.ended is Ended.SUCCESS:
            self.succeeded.add(settle.job_id)
        seen.fresh = settle.to is State.SCHEDULED
        if settle.to.ended:
            seen.ends += 1
            self._require(seen.ends == 1, f"I2: {name} ended a second time")

    def _claimed(self, process: Process, session: bytes, job_id: bytes, epoch: int) -> None:
        seen = self.jobs.setdefault(job_id, JobRecord())
        name = f"{_short(job_id)}/{epoch}"
        self.note(f"{process.name} claims {name} under {_short(session)}")
        self._require(session not in self.ended, f"{name} was claimed under a session that has ended")
        self._require(self.leases[session] > self._world.now, f"{name} was claimed under a lease that has lapsed")
        self._require(self.turns.may_claim(session), f"{name} was claimed by {process.name}, which stands by")
        self._require(seen.ends == 0, f"I2: {name} was claimed after its end")
        self._check_parents(job_id, name)
        if seen.standing is not None:
            good = self.leases[seen.standing[0]] > self._world.now
            self._require(
                False, f"I6: {name} was claimed while {seen.standing} stands, {'with' if good else 'without'} a lease"
            )
        self._require(epoch == seen.epoch + 1, f"I4: {name} was claimed after epoch {seen.epoch}")
        seen.epoch, seen.standing, seen.late = epoch, (session, epoch), self.late

    def _limited(self, rule: QueueRule) -> None:
        self.note(f"the queue is held to {rule}")
        self.rule = rule
        self.starts = {rate.window_us: self.starts.get(rate.window_us, []) for rate in rule.rates}

    def _check_queue_limits(self, session: bytes, job_id: bytes, now: int) -> None:
        """Check the queue's concurrency and rate limits, using the store's clock."""
        sessions = [seen.standing[0] for seen in self.jobs.values() if seen.standing is not None]
        for limit, count in (
            (self.rule.concurrency, len(sessions)),
            (self.rule.per_worker, sessions.count(session)),
        ):
            self._require(limit is None or count <= limit, f"{count} run at once, and {limit} may")
        start = self.jobs[job_id].start = Start(now, self._world.now)
        for rate in self.rule.rates:
            starts = self.starts[rate.window_us]
            starts.append(start)
            most = most_within(starts, rate.window_us, self._world)
            self._require(most <= rate.units, f"{most} have started within {rate.window_us} µs, and {rate.units} may")

    def _check_keyed_limits(self, job_id: bytes, now: int) -> None:
        """Check the concurrency and rate of each keyed limit that applies to the job."""
        running = {one for one, seen in self.jobs.items() if seen.standing is not None}
        found = self.keys.faults(job_id, now, running, fresh=self.jobs[job_id].fresh)
        self._require(not found, f"{_short(job_id)} was claimed, but {found}")
        self.jobs[job_id].fresh = False

    def _check_lease_expired(self, session: bytes) -> None:
        """Check that a reclaimed lease had expired, and that its worker was dead, frozen or disconnected."""
        self._require(
            self.leases[session] <= self._world.now, f"I6: {_short(session)} lost its jobs under a good lease"
        )
        process = self.process_of[session]
        since = self._world.now - 2 * self._lease_us
        troubled = not process.alive or max(process.faulted_at, process.frozen_until, process.cut_until) > since
        self._require(troubled or session in self.unheard_of, f"{process.name} had no trouble and lost its lease")

    def _ended(self, process: Process, session: bytes, gone: Reclaimed | None) -> None:
        if gone is None:
            return
        self.note(f"{process.name} ends session {_short(session)}: {gone.returned}, {gone.dead}, {gone.cancelled}")
        self.ended.add(session)
        held = [seen for seen in self.jobs.values() if seen.standing is not None and seen.standing[0] == session]
        self._require(
            len(held) == gone.returned + gone.dead + gone.cancelled,
            f"{_short(session)} held {len(held)} jobs, of which {gone[2:]} came back",
        )
        for seen in held:
            seen.standing = None

    # ── job runs ──────────────────────────────────────────────────────────────────────────────────────────────────
    def begins(self, process: Process, session: bytes, key: Key) -> None:
        """Check that a job starts under a valid lease."""
        lapsed = self._world.now - self.leases.get(session, 0)
        self.note(f"{process.name} runs {_short(key[0])}/{key[1]}")
        if (seen := self.jobs[key[0]]).epoch == key[1]:
            seen.start = None
        self._require(
            lapsed < 0, f"{process.name} began {_short(key[0])}/{key[1]} {lapsed} µs after its lease had lapsed"
        )

    def goes_on(self, process: Process, session: bytes, key: Key, grace_us: int) -> None:
        """Check that an interruptible job is not still running after its lease and its outage grace expired.

        Not called for frozen workers.
        """
        lapsed = self._world.now - self.leases.get(session, 0)
        if lapsed >= 0:
            self.note(f"{process.name} ends {_short(key[0])}/{key[1]} past its lease")
        self._require(
            lapsed < grace_us,
            f"{process.name} still runs {_short(key[0])}/{key[1]} {lapsed} µs after its lease has lapsed",
        )

    def returned(self, key: Key) -> None:
        """Record that a job's function returned."""
        self.jobs.setdefault(key[0], JobRecord()).returned.add(key[1])


def _short(some_id: bytes) -> str:
    return some_id.hex()[-6:]
