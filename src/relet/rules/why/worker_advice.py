"""Name the worker to start. All advice does so here, because `relet worker` is not the right command for every task."""

from __future__ import annotations

from enum import Enum, auto
from shlex import quote

from relet.formats.textsafe import one_line


class WorkerKind(Enum):
    """The kind of worker that runs a task."""

    RELET = auto()
    REMOTE = auto()
    """A worker that connects over HTTP."""
    CELERY = auto()
    """The worker with which the team runs its Celery tasks. Usually that is Celery's own."""


def worker_to_start(kind: WorkerKind, queue: str = "", task: str = "") -> str:
    """Return the command that starts a worker, or else its description. Either may follow "start one:"."""
    if kind is WorkerKind.RELET:
        return f"relet worker -q {quote(queue)}" if queue else "relet worker"
    if kind is WorkerKind.REMOTE:
        return f"a remote worker for {one_line(task)}"
    return f"your Celery worker for queue {one_line(queue)}" if queue else "your Celery worker"
