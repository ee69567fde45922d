"""Describe a program as plain data, and keep it in a file.

Operations refer to jobs by name, and do nothing if their job does not exist. Any part of a program is therefore a
valid program.
"""

from pathlib import Path
from typing import Any, Literal, NamedTuple

import msgspec
from msgspec import Struct, field

WORKERS = 2
CLIENTS = 4

TransactionKind = Literal["read_committed", "repeatable_read", "app", "outbox"]
"""The first two use the application's connection, "app" is `app.transaction()`, and "outbox" is in another database."""


class Call(Struct, omit_defaults=True, forbid_unknown_fields=True):
    """A call of one of the tasks in `tasks.py`. Its name is unique in the program."""

    name: str
    task: str = "plain"
    customer: str = "ann"
    options: dict[str, Any] = field(default_factory=dict)
    """The arguments of `task.options`."""
    after: tuple[str, ...] = ()
    """The names of the calls and batches that the job depends on."""
    first_run: Literal["succeed", "fail", "reject"] = "succeed"
    children: tuple["Call", ...] = ()
    """The calls that a flow waits for, or that another task enqueues in its transaction."""
    waits_with: Literal["wait_for", "first"] | None = None
    """The method with which a flow waits for the event of `Emit`."""

    @property
    def unique_key(self) -> tuple[str, str] | None:
        return (self.task, self.options["unique"]) if "unique" in self.options else None


class Pause(NamedTuple):
    """Suspends an operation until the program has reached the position `until`."""

    until: float
    depth: int = 0
    """0 pauses before the statement. Any other number counts the points inside it, before and after each write."""


class Operation(Struct, kw_only=True, omit_defaults=True, forbid_unknown_fields=True, tag_field="do", tag=str.lower):
    """Something that one process does."""

    at: int
    """The position in the program at which the operation starts."""
    pauses: dict[str, Pause] = field(default_factory=dict)
    """The pauses by their place. For example, "commit 2" is the operation's second commit."""

    @property
    def kind(self) -> str:
        return type(self).__name__.lower()


class Request(Operation, kw_only=True):
    """An operation of a producer, which may be part of a transaction."""

    tx: TransactionKind | None = None
    rolls_back: bool = False


class Enqueue(Request, kw_only=True):
    """Enqueue calls together, one by one, or as a batch with a callback."""

    calls: tuple[Call, ...]
    one_by_one: bool = False
    batch: str | None = None


class Post(Request, kw_only=True):
    """Follow the manual's recipe "Start a flow if needed, and send it a message"."""

    tx: TransactionKind | None = "read_committed"
    message: str
    then: Literal["continue", "return", "again"] = "continue"
    """What the flow does when it has handled the message."""


class Emit(Request, kw_only=True):
    """Emit the event that flows wait for."""


class Upsert(Request, kw_only=True):
    """Create or change the program's only schedule."""

    call: Call
    overlap: Literal["skip", "queue"] = "skip"
    catchup: Literal["latest"] | int = "latest"


class Work(Operation, kw_only=True):
    """Settle a worker's jobs and claim up to `limit` in one turn. Then run the new jobs, and settle them too."""

    worker: int = 0
    limit: int = 1
    holds: bool = False
    """Whether the new jobs stay running until the worker's next turn."""
    releases: bool = False
    """Whether the jobs that the worker holds are given back unfinished, as in a shutdown."""


class Reclaim(Operation, kw_only=True):
    """End a worker's session. The worker notices that only in its next turn."""

    worker: int = 0
    cause: Literal["killed", "left", "expired"] = "killed"


class Maintain(Operation, kw_only=True):
    """Run some of the tasks in `maintenance.py`."""

    tasks: tuple[str, ...]
    ticks: bool = False
    """Whether ten minutes pass first, which is longer than any delay, pause or rate window in a program."""


class Relay(Operation, kw_only=True):
    """Relay the outbox to the store."""

    dies: bool = False
    """Whether the relay dies before it deletes the rows that it has relayed."""
    prunes_receipts: bool = False


class Act(Operation, kw_only=True):
    """Perform one of the operator's actions in `actions.py`."""

    action: str
    job: str | None = None

    @property
    def kind(self) -> str:
        return self.action


Program = list[Enqueue | Post | Emit | Upsert | Work | Reclaim | Maintain | Relay | Act]


def load(path: Path) -> Program:
    return msgspec.json.decode(path.read_bytes(), type=Program)


def as_json(program: Program) -> str:
    """Return the program's file, which has one operation on each line."""
    operations = ({"at": operation.at} | msgspec.to_builtins(operation) for operation in program)
    lines = (msgspec.json.format(msgspec.json.encode(each), indent=0).decode() for each in operations)
    return "[\n  " + ",\n  ".join(lines) + "\n]\n"
