"""Group failures by cause.

Two failures have the same cause if they have the same task and the same first error line, after masking the parts that
vary from job to job.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache

import msgspec

from relet.formats.envelope import PREFIX, key_of
from relet.formats.redact import redact
from relet.formats.secret_finder import beginning

LINE_CHARS = 300
"""The number of characters of an error's first line that are compared when failures are grouped by cause."""

_SHORT_CHARS = 400
"""An error text longer than this is cut to its first line before it is used as a cache key for grouping failures.

Shorter texts are used as they are, because cutting them would cost more time than it saves.
"""

UNREADABLE = "[encrypted]"
"""The text shown for an error that this process cannot decrypt. All such errors of a task are grouped together."""

_QUOTED = re.compile(r"'[^']{0,200}'|\"[^\"]{0,200}\"|`[^`]{0,200}`")
_NUMBERED = re.compile(
    r"\b0x[0-9a-fA-F]+\b|\b[0-9a-fA-F]{8}-[0-9a-fA-F-]{27}\b|\b(?=\w*\d)[0-9a-fA-F]{8,}\b|\d+(?:[.,:]\d+)*"
)
_HTTP_STATUS = (
    r"(?i:(?:\bHTTP(?:/[\d.]+| ?Error)?|\bstatus(?:[ _]?code)?|\berror code|ResponseError)[ :=]{1,3}[1-5]\d\d\b"
    r"|\b[45]\d\d (?:Client|Server) Error|\b(?:Client|Server) error '[45]\d\d [\w -]{0,40}')"
)
"""Matches an HTTP status as programs and the common HTTP clients print it."""
_VARYING = re.compile(f"(?P<status>{_HTTP_STATUS})|(?P<quoted>{_QUOTED.pattern})|{_NUMBERED.pattern}")


def mask_error(error: str) -> str:
    """Return the first line of an error, with quoted text, ids and numbers replaced by placeholders.

    An HTTP status is kept, because a 503 is worth a retry and a 404 is not.
    """
    return _VARYING.sub(lambda part: part["status"] or ("'…'" if part["quoted"] else "#"), _first_line(error))


def display_line(error: str) -> str:
    """Return the first line of an error with secrets hidden.

    Do not pass the output of `mask_error`. A secret is recognized by the name beside it, as in `"password": hunter2`,
    and `mask_error` replaces quoted names with placeholders.
    """
    if _first_line(error) == UNREADABLE:
        return UNREADABLE
    # The store may have cut the error a little further on, even within a secret.
    return _first_line(redact(beginning(error.strip(), LINE_CHARS)))


def cause_key(task: str, error: str) -> str:
    """Return a short hash that groups failures of the same task with a similar first error line."""
    return _cached_key(task, error if len(error) <= _SHORT_CHARS else _first_line(error))


def _first_line(error: str) -> str:
    return UNREADABLE if error.startswith(PREFIX) and key_of(error) else error.strip().partition("\n")[0][:LINE_CHARS]


@lru_cache(maxsize=20_000)
def _cached_key(task: str, error: str) -> str:
    """Compute a `cause_key`. Results are cached, because every listing of failures groups the same errors again."""
    from hashlib import blake2b

    return blake2b(f"{task}\0{mask_error(_first_line(error))}".encode(), digest_size=8).hexdigest()


class Cause(msgspec.Struct):
    """A group of failures with the same cause."""

    key: str
    task: str
    line: str
    """The first line of the error, with quoted text, ids and numbers replaced by placeholders."""
    jobs: list[bytes] = msgspec.field(default_factory=list[bytes])
    """The ids of all jobs with this cause, newest first."""
    times: list[int] = msgspec.field(default_factory=list[int])
    """The time of each failure, in the same order as `jobs`."""
    message: str = ""
    """The first line of the newest error in this group of failures, with secrets hidden but otherwise unchanged."""
    is_mixed: bool = False
    """Whether the first lines of the errors differ, so that `message` is only an example."""

    def fits(self, task: str, line: str) -> bool:
        """Return whether a stored pattern, such as that of a mute, covers this cause. "HTTP #" covers every status."""
        return task == self.task and self.line != line == _NUMBERED.sub("#", _QUOTED.sub("'…'", self.line))

    @property
    def first_at(self) -> int:
        return min(self.times)

    @property
    def last_at(self) -> int:
        return max(self.times)


class CauseHistory(msgspec.Struct, frozen=True):
    """The stored history of a cause, which is kept even after the failed jobs have been deleted."""

    key: str
    first_at: int
    last_at: int
    returned_at: int | None = None
    """The time at which the cause last came back after all of its earlier failures had been resolved."""
    note: str = ""
    noted_by: str = ""


def update_history(known: CauseHistory | None, cause: Cause, *, complete: bool) -> CauseHistory:
    """Return the history of a cause, updated with its unresolved failures. `known` is None for a new cause.

    `complete` says that `cause` includes every such failure. Only then can this tell that the cause has come back.
    """
    if known is None:
        return CauseHistory(cause.key, cause.first_at, cause.last_at)
    returned_at = cause.first_at if complete and cause.first_at > known.last_at else known.returned_at
    return msgspec.structs.replace(known, last_at=max(known.last_at, cause.last_at), returned_at=returned_at)


def group_by_cause(failures: Iterable[tuple[bytes, str, str, int]]) -> list[Cause]:
    """Group failures by cause, and return the causes with the most jobs first.

    Each failure is a tuple of job id, task, error and time. The failures must be ordered newest first.
    """
    causes: dict[str, Cause] = {}
    newest: dict[str, str] = {}
    for job_id, task, error, at in failures:
        key = cause_key(task, error)
        cause = causes.get(key)
        if cause is None:
            message = display_line(error)
            cause = causes[key] = Cause(key, task, mask_error(message), message=message)
            newest[key] = error
        elif not cause.is_mixed and error != newest[key]:
            cause.is_mixed = _first_line(error) != _first_line(newest[key])
        cause.jobs.append(job_id)
        cause.times.append(at)
    return sorted(causes.values(), key=lambda cause: (-len(cause.jobs), -cause.last_at))
