"""The stored history of a flow, which is a durable workflow that can resume without repeating finished work.

There is one row for each step, sleep, wait for an event and child job. A row is identified by its name and its key.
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
"""The name of the log field that says which workflow step wrote a log line."""
UNDO_SUFFIX = ".undo"
"""The suffix that names the task which rolls back a workflow's completed steps.

For example, `shop.order.undo` rolls back `shop.order`.
"""

FOREVER_US = 36_500 * DAY
"""The delay given to a workflow's job when it waits without a timeout. It is long enough never to elapse."""

NAME_BYTES = 1_000
"""The size limit of a step's name and of its key. Together they must fit into a PostgreSQL index entry."""

MAILBOX_PREFIX = "$each:"
"""The prefix of the stored step names for events that a workflow receives through `flow.each`.

The prefix hides these steps from older versions of Relet, which must not deliver events to them.
"""

FIRST_WINNER = "$first"
"""Marks the winner of a `flow.first` call, which waits for several events and returns the earliest.

The marker is stored in the `task` field of the step that waited for the winning event.
"""

StepKey = tuple[str, str]
"""The name and the key that identify a step within a flow."""


class StepKind(StrEnum):
    """What a stored step of a workflow represents, such as a function call, a child job, a sleep or an event wait."""

    STEP = "step"
    RUN = "run"
    SLEEP = "sleep"
    WAIT = "wait"
    NOW = "now"


class StepState(StrEnum):
    """The state of a stored step of a flow (a durable workflow).

    Once a step is done or has failed, it is not executed again. Every later run of the flow gets the stored result.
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
    """The step's sequence number. Steps are numbered in the order in which the workflow first reached them.

    Numbers are comparable only within one `round`. A new round begins when the workflow restarts from the beginning.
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

    The step's side effects may then have happened, whatever its `state` says.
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

    There are two special cases. For a finished wait for an event, None means that the wait timed out. For a child job
    that failed, this is set once a later retry of that job has succeeded.
    """
    error_kind: str = ""
    """The class name of the last error."""
    error: str = ""
    stack: str = ""
    said_by: str = ""
    """If this step waited for an event, the user or program that emitted the event."""
    result_no: int = 0
    """Records the order in which an async workflow received the results of its concurrent steps.

    This is the step's number in that order, or 0 if it has no number.
    """
    defect: int = 0
    """1 if the step or child job failed because of a bug in the code.

    If the whole workflow then fails, its completed steps are not rolled back automatically.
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

        The step is really executing only if its workflow's job is running. Otherwise the attempt was interrupted.
        """
        return self.kind is StepKind.STEP and self.state is StepState.OPEN and self.due_at is None


def event_of(record_name: str) -> str:
    """Return the name of the event that a step waits for, given the step's stored name."""
    return record_name.removeprefix(MAILBOX_PREFIX)


def can_resume(rows: Sequence[StepRow]) -> bool:
    """Return whether a workflow that is waiting for the steps in `rows` can continue.

    It can if all of the steps have finished, or if any step that waits for an event has finished.
    """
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
    """Return the error text for a workflow step that could not enqueue its child job.

    The child's unique key is already in use by another job, `holder`.
    """
    return f"unique key {key!r} is held by job {holder}"


def awaited_key_holder(error: str) -> bytes | None:
    """Parse an error text made by `key_wait_reason`, and return the id of the job that it names as using the unique
    key.

    Return None for any other text.
    """
    match = re.search(r" is held by job ([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})$", error)
    return UUID(match[1]).bytes if match else None
