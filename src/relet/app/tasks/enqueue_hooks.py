"""Hooks that wrap each enqueue (`app.around_enqueue`), and store the caller's context with the new jobs."""

# This module uses private attributes of `Enqueue`. They are private only to hide them from users' hooks.

from __future__ import annotations

from collections.abc import Collection, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import NamedTuple, cast
from uuid import UUID

import msgspec
from msgspec.structs import replace

from relet.app.tasks.hooks import Around, Hook, HookScope
from relet.context.tracing import Tracing
from relet.errors import UsageError
from relet.formats.textsafe import storable
from relet.job.job import NewJob, Options
from relet.job.trace import DELAYED, encode_trace

_TRACING = "app.tracing"

MAX_HEADER_BYTES = 8 * 1024
"""The size limit for the headers of one enqueue, as JSON. Each of its jobs stores a copy of them."""


class OutgoingJob(NamedTuple):
    """A job that is being enqueued."""

    id: UUID
    task: str
    queue: str
    created: bool
    """Whether this enqueue created a new job.

    It is False before the hook's `yield`, when nothing is written yet. It stays False if the job duplicates an existing
    one.
    """


class Enqueue:
    """The object that your `app.around_enqueue` hook receives each time jobs are enqueued. It lets that hook see which
    jobs are being enqueued, and attach headers, such as a request id, to them.
    """

    __slots__ = ("_created", "_jobs", "headers", "trace")

    def __init__(self, jobs: Sequence[NewJob], created: Collection[bytes]) -> None:
        self._jobs = jobs
        self._created = created
        self.headers: dict[str, str] = {}
        """A dictionary of strings that is stored with each job, and that the task can read as `ctx.headers`.

        An `app.around_enqueue` hook is a generator, and Relet writes the jobs when it reaches its `yield`. Set the
        headers before that point.
        """
        self.trace: dict[str, str] = {}
        """A dictionary for a tracing library to fill with its trace context. The task reads it as JSON in `ctx.trace`.
        """

    @property
    def jobs(self) -> list[OutgoingJob]:
        """The jobs that are being enqueued, in order, for an `app.around_enqueue` hook to inspect.

        Each entry of `enqueue.jobs` has the attributes `id`, `task`, `queue` and `created`. A hook is a generator
        function that you write, and Relet saves the jobs at its `yield`. Read `created` after the `yield`: it is True
        for a new job, and False for one that duplicated an existing job.
        """
        return [OutgoingJob(UUID(bytes=job.id), job.task, job.queue, job.id in self._created) for job in self._jobs]


@contextmanager
def run_enqueue_hooks(hooks: Sequence[Hook], jobs: Sequence[NewJob]) -> Generator[tuple[Sequence[NewJob], set[bytes]]]:
    """Run the `around_enqueue` hooks around a block that writes jobs. Raises UsageError for invalid headers.

    Yields two values. The first is the jobs to write, with the hooks' headers and trace context added. The second is a
    set, to which the block must add the id of each job that it creates.
    """
    created: set[bytes] = set()
    if not hooks or not jobs:
        yield jobs, created
        return
    enqueue = Enqueue(jobs, created)
    with ExitStack() as scopes:
        for hook in hooks:
            scopes.enter_context(HookScope(hook, enqueue))
        _check_strings("headers", enqueue.headers)
        _check_strings("trace", enqueue.trace)
        _check_size(enqueue.headers)
        yield _with_context(enqueue._jobs, dict(enqueue.headers), enqueue.trace), created


def set_tracing(around: Around, tracing: Tracing | None) -> None:
    """Set or replace the tracer in `around`, the app's collection of hooks.

    The tracer's optional methods `around_enqueue` and `around_step` are registered as hooks.
    """
    around.tracing = tracing
    around.enqueues[:] = [hook for hook in around.enqueues if hook.name != _TRACING]
    around.steps.pop(_TRACING, None)
    if tracing is None:
        return

    def call_sending(enqueue: Enqueue) -> Generator[None]:
        with tracing.sending(enqueue._jobs) as traced_jobs:
            enqueue._jobs = traced_jobs
            yield

    hook = Hook(getattr(tracing, "around_enqueue", call_sending), "enqueue")
    hook.name = _TRACING
    around.enqueues.insert(0, hook)
    if around_step := getattr(tracing, "around_step", None):
        around.steps[_TRACING] = around_step


def _check_strings(headers_or_trace: str, fields: Mapping[str, str]) -> None:
    for name, value in cast("Mapping[object, object]", fields).items():
        for text in (name, value):
            if isinstance(text, str) and storable(text) == text:
                continue
            invalid_content = "a NUL character or a lone surrogate" if isinstance(text, str) else type(text).__name__
            raise UsageError(
                f"An around_enqueue hook set enqueue.{headers_or_trace}[{name!r}] to something that cannot be stored. "
                f"The name and the value must be plain strings, but Relet found {invalid_content}. Nothing was "
                "enqueued. Convert the value to text, or leave it out."
            )


def _check_size(headers: Mapping[str, str]) -> None:
    if (size := len(msgspec.json.encode(headers))) > MAX_HEADER_BYTES:
        raise UsageError(
            f"The headers from the around_enqueue hooks take {size:,} bytes, and the limit is {MAX_HEADER_BYTES:,}. "
            "Nothing was enqueued. Pass large values as arguments of the task."
        )


def _with_context(jobs: Sequence[NewJob], headers: dict[str, str], trace: Mapping[str, str]) -> Sequence[NewJob]:
    """Return copies of the jobs with these headers and this trace context added.

    A job that already has headers keeps them. That happens when an earlier job is enqueued again as a copy.
    """
    if not headers and not trace:
        return jobs
    immediate_trace = encode_trace(trace) if trace else None
    delayed_trace = encode_trace({**trace, DELAYED: "1"}) if trace else None
    # Jobs that are enqueued together usually share one `Options` object, so it is copied only once.
    copies: dict[tuple[int, bool], Options] = {}
    result: list[NewJob] = []
    for job in jobs:
        is_delayed = job.delay_us > 0 or job.run_at is not None
        key = id(job.options), is_delayed
        if key not in copies:
            job_trace = (delayed_trace if is_delayed else immediate_trace) or job.options.trace
            copies[key] = replace(job.options, headers=job.options.headers or headers, trace=job_trace)
        result.append(replace(job, options=copies[key], trace=trace.get("traceparent")))
    return result
