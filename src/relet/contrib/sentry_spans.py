"""Start Sentry spans and pass a Sentry trace through a job, with either version 2 or version 3 of the SDK."""

from __future__ import annotations

from collections.abc import Generator, Mapping
from contextlib import contextmanager
from typing import Any

import sentry_sdk

from relet.context import Context
from relet.job.error_matching import verdict_in
from relet.job.trace import decode_trace

_TRACE = "sentry-trace"
_BAGGAGE = "sentry-baggage"
"""The key under which Sentry's `baggage` header is stored with a job. The key "baggage" is taken by OpenTelemetry."""
_ORIGIN = "auto.queue.relet"
_HAS_TRANSACTIONS = sentry_sdk.VERSION.startswith("2.")

_sdk: Any = sentry_sdk  # The signatures of the tracing functions depend on the installed version.


def outgoing_fields() -> dict[str, str]:
    """Return the fields to store with a job, so that its runs continue the current trace."""
    fields = {_TRACE: sentry_sdk.get_traceparent(), _BAGGAGE: sentry_sdk.get_baggage()}
    return {name: value for name, value in fields.items() if value}


@contextmanager
def run_span(ctx: Context) -> Generator[None]:
    """Trace a run as part of the trace that enqueued its job, or else in a new trace."""
    stored = decode_trace(ctx.trace)
    incoming = {"sentry-trace": stored[_TRACE], "baggage": stored.get(_BAGGAGE, "")} if _TRACE in stored else {}
    attributes = {
        "messaging.system": "relet",
        "messaging.destination.name": ctx.queue,
        "messaging.message.id": str(ctx.job_id),
        "messaging.message.retry.count": ctx.attempt - 1,
    }
    # Start a new trace, or all jobs that were enqueued without one would share the worker thread's trace.
    for scope in (sentry_sdk.get_isolation_scope(), sentry_sdk.get_current_scope()):
        scope.set_new_propagation_context()
    if _HAS_TRANSACTIONS:
        transaction = _sdk.continue_trace(incoming, op="queue.process", name=ctx.task, source="task", origin=_ORIGIN)
        span = _with_data(_sdk.start_transaction(transaction), attributes)
    else:
        if incoming:
            _sdk.continue_trace(incoming)
        fields = {"sentry.op": "queue.process", "sentry.origin": _ORIGIN, "sentry.segment.name.source": "task"}
        span = _sdk.start_span(name=ctx.task, attributes=attributes | fields, parent_span=None)
    with _entered(span, ctx):
        yield


@contextmanager
def child_span(op: str, name: str, attributes: Mapping[str, str]) -> Generator[None]:
    """Trace the block as a child of the current span. Do nothing if there is no current span."""
    if sentry_sdk.get_current_span() is None:
        yield
        return
    if _HAS_TRANSACTIONS:
        span = _with_data(_sdk.start_span(op=op, name=name, origin=_ORIGIN), attributes)
    else:
        span = _sdk.start_span(name=name, attributes={**attributes, "sentry.op": op, "sentry.origin": _ORIGIN})
    with _entered(span):
        yield


def _with_data(span: Any, attributes: Mapping[str, object]) -> Any:
    for name, value in attributes.items():
        span.set_data(name, value)
    return span


@contextmanager
def _entered(span: Any, ctx: Context | None = None) -> Generator[None]:
    """Make this Sentry span current within the block.

    Control-flow exceptions such as `Snooze` mark the span as failed only if they make the job fail permanently.
    """
    verdict: BaseException | None = None
    with span:
        try:
            yield
        except BaseException as error:
            if verdict_in(error) is None or (ctx is not None and ctx.is_final(error)):
                raise
            verdict = error
    if verdict is not None:
        raise verdict
