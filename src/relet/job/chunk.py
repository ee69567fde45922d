"""The rules of chunks. A chunk is a group of jobs, its items, that one call of the task's function handles."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, NamedTuple, cast

from relet.errors import LeaseLost
from relet.job.error_matching import is_outage, verdict_in
from relet.job.job import Claim, options_of
from relet.job.outcome import Reject, RetryLater, Snooze

MAX_CHUNK_SIZE = 10_000

_TRACE_HEADERS = frozenset(("traceparent", "tracestate", "baggage", "sentry-trace", "b3"))
_TRACE_HEADER_PREFIXES = ("x-b3-", "x-datadog-", "x-amzn-trace-")


class ChunkSpec(NamedTuple):
    """The arguments of `@app.chunk_task`, and the function that takes a list of items."""

    fn: Callable[..., Any]
    size: int
    wait_us: int


def chunk_key(claim: Claim) -> Hashable | None:
    """Return a value that is equal for jobs that may share a chunk, or None if this job must run alone.

    Hooks wrap a chunk once, so its items must agree in everything from which a hook could choose a tenant.
    """
    options = options_of(claim.options)
    if claim.counters.suspicions or options.alone or options.order is not None:
        return None
    headers = frozenset(without_trace_headers(options.headers).items())
    return claim.task, claim.queue, options.fair, frozenset(options.tags.items()), headers, options.timeout_us


def without_trace_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Return a job's headers, except those of the common tracing formats."""
    return {
        name: value
        for name, value in headers.items()
        if name.lower() not in _TRACE_HEADERS and not name.lower().startswith(_TRACE_HEADER_PREFIXES)
    }


def concerns_all_items(error: BaseException) -> bool:
    """Return whether an error of a call applies to all of its items. Any other error may be the fault of one item."""
    if (verdict := verdict_in(error)) is not None:
        return isinstance(verdict, (RetryLater, Snooze))
    return isinstance(error, LeaseLost) or is_outage(error)


def results_of_items(returned: object, count: int) -> Sequence[object]:
    """Return a result or an exception for each of `count` items, given what the task's function has returned.

    If the results cannot be matched to the items, every item is rejected, because a retry would only repeat the work.
    """
    if returned is None or isinstance(returned, BaseException):
        return [returned] * count
    found = f"a value of type {type(returned).__name__}"
    if callable(to_list := getattr(returned, "tolist", None)):  # Models return arrays of numpy or PyTorch.
        returned = to_list()
    if isinstance(returned, (list, tuple)):
        results = cast("Sequence[object]", returned)
        if len(results) == count:
            return results
        found = f"a list of length {len(results)} for a chunk of {count}"
    advice = "Return None, or a list with one result for each item."
    return [Reject(f"The function has run, but returned {found}. {advice}")] * count
