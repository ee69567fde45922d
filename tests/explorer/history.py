"""Record what has happened in one program, for the checks to judge.

A moment is a number that orders the events of a program. `NEVER` is the moment of an event that has not happened.
"""

import json
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import count
from math import inf
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

from relet.runtime.clock import Ids
from tests.explorer.program import Act, Call
from tests.explorer.report import Report
from tests.explorer.server import Server

NEVER = inf
PENDING = ("waiting", "scheduled", "ready")
UNFINISHED = (*PENDING, "running")
STATE_ROWS = " union all ".join(
    [
        *(f"select job_id, '{state}' as state, null as error from relet.{state}" for state in UNFINISHED),
        "select job_id, 'dead', error from relet.dead",
        "select job_id, outcome, error from relet.finished",
    ]
)
_JOBS = (
    f"select id, task, args, options, state, error from relet.job left join ({STATE_ROWS}) s on job_id = id order by id"
)


@dataclass(kw_only=True, eq=False)
class Write:
    """A producer's write, with its moments. It became visible between `committing` and `committed`."""

    began: float = NEVER
    returned: float = NEVER
    committing: float = NEVER
    committed: float = NEVER
    uses_outbox: bool = False

    @property
    def is_committed(self) -> bool:
        return self.committed < NEVER

    def arrives_before(self, other: "Write") -> bool:
        """Return whether this write must reach the store first. A direct write may overtake one in the outbox."""
        if self.uses_outbox:
            return other.uses_outbox and self.committed < other.began
        return self.committed < other.committing

    def is_older_than(self, other: "Write") -> bool:
        return self.returned < other.began and self.arrives_before(other)


@dataclass(eq=False)
class Enqueued(Write):
    """A call that was made. Only a producer's call has moments and a job, and not that of a task or a schedule."""

    call: Call
    parents: list["Enqueued"] = field(default_factory=list)
    job_id: UUID | None = None
    is_created: bool = False


@dataclass(eq=False)
class Message(Write):
    then: str


@dataclass(eq=False)
class QueuePause(Write):
    tick: int
    """The pause ends with this tick of the clock."""


class Batch(NamedTuple):
    id: UUID
    members: list[Enqueued]


@dataclass(eq=False)
class Job:
    """A job as it was last seen in the store."""

    id: UUID
    label: str
    """The name of its first call, or else its task. Further jobs with that name get an apostrophe each."""
    task: str
    first_seen: int
    state: str | None = None
    last_moved: int = 0
    error: str = ""
    options: dict[str, Any] = field(default_factory=dict)
    has_ended: bool = False
    """Whether it has ever ended. It may have been retried since."""
    succeeded: float = NEVER
    cancelled: float = NEVER
    tree_cancelled: float = NEVER
    """When a cancel returned that has locked the flow, and so has seen all of its child jobs."""
    bad_ends: list[int] = field(default_factory=list)
    """The moments at which it was seen to die or to be cancelled."""
    turns: list[int] = field(default_factory=list)
    """The moments of the turns that have started its function."""

    @property
    def handles(self) -> UUID | None:
        """For a handler, the job whose bad end has started it."""
        return UUID(self.options["handles"]) if "handles" in self.options else None

    @property
    def has_succeeded(self) -> bool:
        return self.succeeded < NEVER

    @property
    def is_undo(self) -> bool:
        return self.task.endswith(".undo")


class Start(NamedTuple):
    """The start of a task's function."""

    moment: int
    tick: int
    enqueued: Enqueued
    job: Job
    was_requeued: bool
    """Whether a worker has lost the job or given it back before."""


class History:
    """All that is known about the program in progress."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.report = Report()
        self.ids = Ids(server.clock, Random(0))
        self.moment = count().__next__
        self.jobs: dict[UUID, Job] = {}
        self.calls: dict[str, Enqueued] = {}
        self.batches: dict[str, Batch] = {}
        self.events: list[Write] = []
        self.messages: dict[str, Message] = {}
        self.starts: list[Start] = []
        self.attempted: set[str] = set()
        """The actions and maintenance tasks that have begun, and "reclaim" if a worker was lost."""
        self.queue_pauses: list[QueuePause] = []
        self.rated_starts: dict[tuple[str, str, int], list[Start]] = defaultdict(list)
        """The starts by the kind of rate, its key and the clock's tick."""
        self.failed: set[str] = set()
        """The calls that have failed on purpose."""
        self.handled: dict[str, set[str]] = defaultdict(set)
        """The idempotency keys of the steps that have handled each message, in the order of handling."""
        self.payments: dict[UUID, set[str]] = defaultdict(set)
        self.refunds: set[str] = set()
        self.kept: set[UUID] = set()
        """The jobs that were cancelled with `keep_steps`."""
        self.cancelled_children: set[str] = set()
        """The calls for which `flow.cancel` has returned True."""

    def record_of(self, call: Call) -> Enqueued:
        return self.calls.setdefault(call.name, Enqueued(call))

    def jobs_in(self, *states: str) -> list[Job]:
        return [job for job in self.jobs.values() if job.state in states]

    def has_attempted(self, *names: str) -> bool:
        return not self.attempted.isdisjoint(names)

    def began_with(self, action: str) -> bool:
        first = self.report.program[0]
        return isinstance(first, Act) and first.action == action and not first.pauses

    def refresh(self) -> bool:
        """Read all committed jobs in one snapshot. Return whether any has changed its state."""
        rows = self.server.rows(_JOBS)
        before = {job: job.state for job in self.jobs.values()}
        for job_id, task, args, options, state, error in rows:
            job = self.jobs.get(job_id) or self._add_job(job_id, task, json.loads(args).get("name", task))
            job.error = error or ""
            job.options = json.loads(options or "{}")
            self._move(job, state)
        present = {job_id for job_id, *_ in rows}
        for job in self.jobs.values():
            if job.id not in present:
                self._move(job, "deleted")
        return any(before.get(job) != job.state for job in self.jobs.values())

    def _add_job(self, job_id: UUID, task: str, name: str) -> Job:
        label = name + "'" * len(self.jobs_named(name))
        self.jobs[job_id] = Job(job_id, label, task, self.moment())
        return self.jobs[job_id]

    def jobs_named(self, name: str) -> list[Job]:
        return [job for job in self.jobs.values() if job.label.rstrip("'") == name]

    def _move(self, job: Job, state: str) -> None:
        if job.state == state:
            return
        self.report.log("", f"{job.label}={state}")
        if job.has_succeeded and state != "deleted":
            self.report.add_finding("safety: a job came back after its success", job.label)
        job.state = state
        job.last_moved = self.moment()
        job.has_ended |= state not in UNFINISHED
        if state in ("dead", "cancelled"):
            job.bad_ends.append(job.last_moved)
        if state == "succeeded":
            job.succeeded = job.last_moved
