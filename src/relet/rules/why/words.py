"""Wording shared by the explanations of `relet why` and by other advice. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from shlex import quote

from relet.formats.duration import format_us
from relet.formats.moment import from_at
from relet.formats.secret_finder import beginning
from relet.formats.textsafe import one_line

ERROR_CHARS = 200
MAX_LISTED = 3
"""The number of jobs, workers or tasks that a sentence lists before it ends with "and 7 more"."""


def format_time(at: int) -> str:
    """Format a timestamp for display, such as "2026-01-31 09:30:00 UTC"."""
    return from_at(at).strftime("%Y-%m-%d %H:%M:%S UTC")


def ago(now: int, at: int | None) -> str:
    """Format the time since `at`, such as "5m ago"."""
    return f"{format_us(max(0, now - at))} ago" if at is not None else "some time ago"


def in_parentheses(text: str) -> str:
    """Return the first line of a reason or an error in parentheses, to append to a sentence. Empty text gives ""."""
    stripped = text.strip()
    line = stripped.splitlines()[0] if stripped else ""
    return f" ({one_line(beginning(line, ERROR_CHARS))}{'…' * (len(line) > ERROR_CHARS)})" if stripped else ""


def listed(words: Sequence[str], most: int = MAX_LISTED) -> str:
    """Join the first `most` items with commas, followed by "and N more" if there are others."""
    rest = len(words) - most
    return ", ".join(words[:most]) + (f" and {rest:,} more" if rest > 0 else "")


class WorkerKind(Enum):
    """The kind of worker that runs a task."""

    RELET = auto()
    REMOTE = auto()
    """A worker that connects over HTTP."""
    CELERY = auto()
    """The worker with which the team runs its Celery tasks. Usually that is Celery's own."""


def worker_to_start(kind: WorkerKind, queue: str = "", task: str = "") -> str:
    """Return the command that starts a worker, or else its description. Either may follow "start one:".

    All advice names the worker through this function, because `relet worker` is not right for every task.
    """
    if kind is WorkerKind.RELET:
        return f"relet worker -q {quote(queue)}" if queue else "relet worker"
    if kind is WorkerKind.REMOTE:
        return f"a remote worker for {one_line(task)}"
    return f"your Celery worker for queue {one_line(queue)}" if queue else "your Celery worker"


def no_worker_on(store: str) -> str:
    """Begin the sentence that no worker is running. It names the store, because the user's worker may use another."""
    return f"No worker is running on {store}" if store else "No worker is running"
