"""The types with which workers turn the bad end of a job into the job of its handler."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from relet.job.job import NewJob, Options
from relet.job.state import State


class EndedJob(NamedTuple):
    """A dead or cancelled job that has a handler for that end."""

    id: bytes
    task: str
    queue: str
    priority: int
    args: str
    options: Options
    state: State
    age_us: int
    """The time since the job has ended."""


class HandlerBuilder(Protocol):
    """Builds the jobs of handlers from a worker's code. It does no I/O."""

    def can_build(self, ended: EndedJob) -> bool:
        """Return False to leave this job to another worker."""
        ...

    def build(self, ended: EndedJob) -> NewJob: ...


class NoticeBatch(NamedTuple):
    """The result of reading one page of end notices."""

    consumed: int
    position: bytes | None
    """Where the next page begins, or None if this was the last one."""
