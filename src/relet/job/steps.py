"""What a flow remembers: one row for each step, sleep, wait and child job, found by name and key."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from relet.errors import UsageError
from relet.job.payload import flaw
from relet.job.textsafe import shown
from relet.runtime.clock import DAY

UNDO_SUFFIX = ".undo"
"""The task that undoes the flow `shop.order` is `shop.order.undo`."""

FOREVER_US = 36_500 * DAY
"""For so long a flow is put off that waits without a timeout."""

NAME_BYTES = 1_000
"""Name and key together have to fit an entry of a PostgreSQL index."""

StepKey = tuple[str, str]
"""Name and key."""


class StepKind(StrEnum):
    """The verb that made a row."""

    STEP = "step"
    RUN = "run"
    SLEEP = "sleep"
    WAIT = "wait"
    NOW = "now"


class StepState(StrEnum):
    """Where a row stands. What is done or failed is answered alike in every later run."""

    OPEN = "open"
    DONE = "done"
    FAILED = "failed"


class StepRow(msgspec.Struct, frozen=True, gc=False):
    """One thing that a flow has asked for. Times are the store's."""

    job_id: bytes
    round: int
    name: str
    key: str
    seq: int
    """Rises in the order in which the rows of a round were first asked for."""
    kind: StepKind
    state: StepState = StepState.OPEN
    started_at: int = 0
    ended_at: int | None = None
    due_at: int | None = None
    """The end of a sleep, the timeout of a wait, the next try of a step or of a refused enqueue."""
    tries: int = 0
    """Tries that failed; of a wait, events whose value did not fit."""
    doubt: int = 0
    """1: a try began and has no known end, so the effect may have happened whatever the state says."""
    task: str | None = None
    args: str | None = None
    """JSON: the arguments of a call that has an undo; of a wait, the JSON Schema of the value that it expects."""
    undo: str | None = None
    """The task that undoes it."""
    child_id: bytes | None = None
    batch_id: bytes | None = None
    """Shared by the jobs of one `run_all`."""
    value: str | None = None
    """JSON. None in a wait that is done: it timed out. In a failed row: its job was retried, and has succeeded."""
    error_kind: str = ""
    """The class of the last error."""
    error: str = ""
    stack: str = ""
    said_by: str = ""
    """Who emitted the event that answered a wait. The name of the event is that of the row."""

    @property
    def label(self) -> str:
        """`mail[ann]`, or without a key `mail`."""
        return f"{self.name}[{self.key}]" if self.key else self.name

    @property
    def has_succeeded(self) -> bool:
        """Of a step or a child job: it has had its effect, whatever the flow was told."""
        return self.state is StepState.DONE or self.value is not None

    @property
    def under_way(self) -> bool:
        """A try of this step has begun and not ended. It runs now if its flow does."""
        return self.kind is StepKind.STEP and self.state is StepState.OPEN and self.due_at is None


def checked_name(name: object, what: str) -> str:
    """The name of a step or an event, or a key. Raises UsageError."""
    if not isinstance(name, str) or not name:
        raise UsageError(f"{what} must be a text that is not empty, not {shown(name)}.")
    if not name.isprintable() and (found := flaw(name)):
        raise UsageError(f"{what} cannot be stored: {found[1]}.")
    if len(name.encode()) > NAME_BYTES:
        raise UsageError(f"{what} is longer than {NAME_BYTES:,} bytes: {shown(name)}. Use an id or a hash instead.")
    return name
