"""The interface through which a tracing library observes enqueues and wraps runs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from relet.job.job import NewJob


class Tracing(Protocol):
    """The hooks through which an integration such as `relet.contrib.otel` traces an app's jobs.

    A hook must not fail. It may only pass on the exceptions of the code that it wraps.
    """

    def sending(self, jobs: Sequence[NewJob]) -> AbstractContextManager[Sequence[NewJob]]:
        """Return a context manager that traces the enqueueing of `jobs`.

        It yields the same jobs with the trace context added to their options (`Options.trace`).
        """
        ...

    def received(self, headers: Mapping[str, str]) -> AbstractContextManager[None]:
        """Return a context manager that continues the trace named in the headers of an incoming HTTP request.

        Jobs that are enqueued inside the block become part of that trace.
        """
        ...

    def around(self, fn: Callable[..., Any], *, is_async: bool) -> Callable[..., Any]:
        """Wrap a task's function so that each run is traced."""
        ...
