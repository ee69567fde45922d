"""The stored history of a flow, which lets it resume without repeating work.

There is one row for each step, sleep, wait and child job, identified by name and key.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from enum import StrEnum
from uuid import UUID

import msgspec

from relet.errors import UsageError
from relet.job.payload import find_violation
from relet.job.textsafe import shown
from relet.runtime.clock import DAY

LOG_FIELD = "flow_step"
"""The field of a log line that holds the label of the step that wrote it."""
UNDO_SUFFIX = ".undo"
"""The suffix of the name of the task that undoes a flow's completed steps, as in `shop.order.undo` for `shop.order`."""

FOREVER_US = 36_500 * DAY
"""The delay by which a flow is postponed when it waits without a timeout."""

NAME_BYTES = 1_000
"""The size limit of a step's name and of its key. Together they must fit into a PostgreSQL index entry."""

MAILBOX_PREFIX = "$each:"
"""The prefix of the step names under which `flow.each` waits for events.

It keeps older versions of Relet from delivering events to those steps.
"""

FIRST_WINNER = "$first"
"""Marks the step whose event arrived first in a `flow.first` call. The marker is stored in the step's `task` field."""

StepKey = tuple[str, str]
"""The name and the key that identify a step within a flow."""


class StepKind(StrEnum):
    """The kind of flow operation that a stored step represents, such as a function call, a child job, a sleep or a
    wait.
    """

    STEP = "step"
    RUN = "run"
    SLEEP = "sleep"
    WAIT = "wait"
    NOW = "now"


class StepState(StrEnum):
    """The state of a flow's stored step.

    Once it is done or failed, every later run of the flow gets the same result.
    """

    OPEN = "open"
    DONE = "done"
    FAILED = "failed"


class StepRow(msgspec.Struct, frozen=True, gc=False):
    """The stored record of one step, sleep, wait or child job of a flow. Times come from the store's clock."""

    job_id: bytes
    round: int
    name: str
    key: str
    seq: int
    """The step's position in the order in which the flow first reached its steps.

    Positions from before and after a restart of the flow (a new `round`) cannot be compared.
    """
    kind: StepKind
    state: StepState = StepState.OPEN
    started_at: int = 0
    ended_at: int | None = None
    due_at: int | None = None
    """The time at which a sleep ends, a wait times out, or a failed step is retried.

    For a child job whose enqueue was refused, this is when the enqueue is tried again.
    """
    tries: int = 0
    """The number of times that the step has failed.

    If the step waits for an event, this counts the events that arrived with an invalid value.
    """
    doubt: int = 0
    """1 if an attempt of the step started but its end was never recorded, for example because of a crash.

    The step's side effects may then have happened, regardless of `state`.
    """
    task: str | None = None
    args: str | None = None
    """The step's arguments as JSON, stored only if the step can be rolled back (it has an `undo` task).

    If the step waits for an event, this instead holds the JSON Schema of the expected event value.
    """
    undo: str | None = None
    """The name of the task that undoes this step."""
    child_id: bytes | None = None
    batch_id: bytes | None = None
    """The id of the batch of child jobs that the flow started together with one `flow.run_all` call."""
    value: str | None = None
    """The step's result as JSON.

    If the step waited for an event and is done, None means that the wait timed out. If the step is a failed child job,
    this is set once a retry of that job has succeeded.
    """
    error_kind: str = ""
    """The class name of the last error."""
    error: str = ""
    stack: str = ""
    said_by: str = ""
    """If this step waited for an event, the user or program that emitted the event."""
    result_no: int = 0
    """The position of this result in the order in which an async flow receives its results, or 0 if it has none."""
    defect: int = 0
    """1 if a bug in the code made the step or child job fail.

    If that fails the flow, it is not rolled back automatically.
    """

    @property
    def label(self) -> str:
        """The step's display name: `name[key]`, such as `mail[ann]`, or just the name if the step has no key."""
        name = self.event if self.kind is StepKind.WAIT else self.name
        return f"{name}[{self.key}]" if self.key else name

    @property
    def event(self) -> str:
        """The name of the event, if this step waits for one."""
        return event_of(self.name)

    @property
    def has_succeeded(self) -> bool:
        """Whether the step or child job has succeeded.

        This includes a child job that failed and was later retried successfully.
        """
        return self.state is StepState.DONE or self.value is not None

    @property
    def under_way(self) -> bool:
        """Whether an attempt of this step has started but not finished.

        If the flow is currently running, the step is in progress.
        """
        return self.kind is StepKind.STEP and self.state is StepState.OPEN and self.due_at is None


def event_of(record_name: str) -> str:
    """Return the name of the event that a step waits for, given the step's stored name."""
    return record_name.removeprefix(MAILBOX_PREFIX)


def can_resume(rows: Sequence[StepRow]) -> bool:
    """Return whether a flow can stop waiting for these steps: any awaited event arrived, or all child jobs finished."""
    finished = [row for row in rows if row.state is not StepState.OPEN]
    return len(finished) == len(rows) or any(row.kind is StepKind.WAIT for row in finished)


def checked_name(name: object, what: str) -> str:
    """Validate and return a step name, an event name or a key. Raises UsageError."""
    if not isinstance(name, str) or not name:
        raise UsageError(f"{what} must be a non-empty string, not {shown(name)}.")
    if not name.isprintable() and (violation := find_violation(name)):
        raise UsageError(f"{what} contains a character that cannot be stored: {violation[1]}.")
    if len(name.encode()) > NAME_BYTES:
        raise UsageError(f"{what} is longer than {NAME_BYTES:,} bytes: {shown(name)}. Use an id or a hash instead.")
    return name


def key_wait_reason(key: str, holder: UUID) -> str:
    """Return the error text of a step that cannot enqueue its child job, because another job holds the unique key."""
    return f"unique key {key!r} is held by job {holder}"


def awaited_key_holder(error: str) -> bytes | None:
    """Extract the id of the job that holds a unique key from a `key_wait_reason` message.

    Return None for other text.
    """
    match = re.search(r" is held by job ([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})$", error)
    return UUID(match[1]).bytes if match else None
