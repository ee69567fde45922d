"""Report failed jobs to Sentry, and continue the trace of the code that enqueued them.

    sentry_sdk.init(dsn=…)          # Call these in the app's module, which child processes import too.
    instrument(app)

An exception in a task is sent to Sentry from the process that raised it. A note is then added to its stored traceback
to mark it as reported.

A job can also fail permanently without an exception from the task, for example through a timeout, a killed child
process, or arguments that no longer match the function. Its traceback then has no such note, so Relet sends the failure
to Sentry as a message.

When a step of a flow fails, Relet waits to see whether the flow handles the failure. If the flow fails permanently
because of it, Sentry gets the step's original exception. The flow's own `StepFailed` would be less useful, because it
has none of the step's stack frames.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from threading import current_thread, main_thread
from typing import TYPE_CHECKING, Any, Literal, cast

import sentry_sdk
from sentry_sdk.integrations import logging as sentry_logging

from relet.app import App
from relet.app.tasks.hooks import Enqueue
from relet.context import Context
from relet.errors import LeaseLost, StepFailed, UsageError, Verdict
from relet.formats.hidden_argument import visible_arguments
from relet.formats.redact import redact_value
from relet.job.error_matching import causes, leaf_errors, verdict_in
from relet.job.steps import StepRow
from relet.job.stored_texts import SENTRY_NOTE
from relet.job.trace import decode_trace
from relet.records import DeadJob
from relet.records.record import decode_object, redact_data, to_output
from relet.rules.monitoring.cause import cause_key
from relet.store.connections.current import RUNNING
from relet.work.executors.log_relay import RelayedRecord

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint


def instrument(app: App, *, when: Literal["dead", "failed"] = "dead") -> None:
    """Send a Sentry event for each job that fails permanently.

    With `when="failed"`, errors that will be retried are sent too. Call this before a worker starts. Calling it again
    only changes `when`. Raises UsageError if `when` is invalid, or if sentry-sdk is older than version 2.
    """
    if when not in ("dead", "failed"):
        raise UsageError(f"instrument(when={when!r}) is not valid. Use 'dead' or 'failed'.")
    if sentry_sdk.VERSION.startswith(("0.", "1.")):
        raise UsageError(f"relet.contrib.sentry needs sentry-sdk 2, but {sentry_sdk.VERSION} is installed. Upgrade it.")

    if "sentry" not in app._hooks.steps:
        app.on_dead()(partial(_report_dead, app))
        _filter_log_events(app)
    hooks = _SentryHooks(app, report_retries=when == "failed")
    app._hooks.integrate("sentry", hooks.around_enqueue, hooks.around_run, hooks.around_step)


class _SentryHooks:
    """The hooks that trace the jobs of one app and report their errors."""

    def __init__(self, app: App, *, report_retries: bool) -> None:
        self._app = app
        self._report_retries = report_retries
        self._step_errors: ContextVar[dict[str, BaseException]] = ContextVar("relet_sentry_step_errors")
        """The exceptions of the steps that have failed permanently in the current run, by the step's label."""

    def around_enqueue(self, enqueue: Enqueue) -> Generator[None]:
        if not sentry_sdk.is_initialized():
            yield
            return
        first, *others = enqueue.jobs
        name = f"{first.task} and {len(others):,} more" if others else first.task
        with child_span("queue.publish", name, {"messaging.destination.name": first.queue}):
            enqueue.trace.update(outgoing_fields())
            yield

    def around_run(self, ctx: Context) -> Generator[None]:
        step_errors: dict[str, BaseException] = {}
        token = self._step_errors.set(step_errors)
        with sentry_sdk.isolation_scope() as scope:
            scope.add_event_processor(_redact_event)
            _tag_scope(scope, ctx.task, queue=ctx.queue, job=ctx.job_id, attempt=ctx.attempt, claim=ctx.epoch)
            if _sends_arguments(self._app) and (claim := getattr(RUNNING.get(), "claim", None)):
                scope.set_context("relet", {"arguments": redact_data(decode_object(visible_arguments(claim.args)))})
            try:
                with run_span(ctx):
                    try:
                        yield
                    except BaseException as error:
                        self._report_run_error(ctx, error, step_errors)
                        raise
            finally:
                # Break a reference cycle: the saved exceptions' tracebacks refer to this frame.
                step_errors.clear()
                self._step_errors.reset(token)

    @contextmanager
    def around_step(self, ctx: Context, row: StepRow) -> Generator[None]:
        with child_span("function", row.name, {"relet.step": row.label}):
            try:
                yield
            except Exception as error:
                if not ctx.cancelled and _is_error(error):
                    if self._report_retries:
                        _capture(error, tags={"relet.step": row.label}, handled=True)
                    if ctx.is_final(error):
                        self._step_errors.get({})[row.label] = error
                raise

    def _report_run_error(self, ctx: Context, error: BaseException, step_errors: Mapping[str, BaseException]) -> None:
        # Read `ctx.cancelled` only for an error, because that would turn a late `Reject` or `Cancel` into a timeout.
        if not _is_error(error) or ctx.cancelled or _is_reported_by_celery(self._app, ctx.task):
            return
        is_final = ctx.is_final(error)
        if not is_final and not self._report_retries:
            return
        failed_step = next((cause for cause in causes(error) if isinstance(cause, StepFailed)), None)
        if failed_step is None:
            _capture(error, handled=not is_final)
            return
        if SENTRY_NOTE in failed_step.stack:  # Sentry already got the step's error when it was raised.
            return
        tags = {"relet.step": failed_step.step}
        if (step_error := step_errors.get(failed_step.step)) is not None:
            _capture(step_error, annotate=error, tags=tags)
        else:
            # A step that timed out, or that failed before the flow last resumed, has no exception object.
            # Send its saved traceback instead.
            _capture(error, tags=tags, contexts={"relet_step": {"stack": redact_value(failed_step.stack)}})


def _tag_scope(scope: sentry_sdk.Scope, task: str, **tags: object) -> None:
    scope.clear_breadcrumbs()
    scope.set_transaction_name(task, "task")
    scope.set_tags({f"relet.{name}": str(value) for name, value in {"task": task, **tags}.items()})


def _redact_event(event: Event, _hint: Hint) -> Event:
    """Hide secrets in the messages, breadcrumbs, source lines and local variables of an event from a running job."""
    data = cast("dict[str, Any]", event)
    _redact_keys(data, "message", "logentry")
    for breadcrumb in data.get("breadcrumbs", {}).get("values", ()):
        _redact_keys(breadcrumb, "message", "data")
    for section in ("exception", "threads"):
        for entry in data.get(section, {}).get("values", ()):
            _redact_keys(entry, "value")
            for frame in entry.get("stacktrace", {}).get("frames", ()):
                if (frame.get("module") or "").startswith("relet."):
                    # Drop the local variables of Relet's own frames, which hold job arguments without their names.
                    # Secrets are recognized by names such as "password", so one in an unnamed argument would leak.
                    frame.pop("vars", None)
                _redact_keys(frame, "vars", "pre_context", "context_line", "post_context")
    return event


def _redact_keys(data: dict[str, Any], *keys: str) -> None:
    for key in data.keys() & keys:
        data[key] = redact_value(data[key])


def _omit_thread_stack(event: Event, _hint: Hint) -> Event:
    """Keep the current call stack out of Relet's messages, because its local variables hold the unredacted error."""
    event.setdefault("threads", {"values": []})
    return event


def _sends_arguments(app: App) -> bool:
    """Return whether job arguments may be sent to Sentry.

    They are never sent if job data is encrypted. Otherwise this follows the Sentry option `data_collection["queues"]`,
    or `send_default_pii` before SDK version 3.
    """
    options = sentry_sdk.get_client().options
    collection: dict[str, Any] = options.get("data_collection") or {}
    return not app.settings.keys and bool(collection.get("queues", options.get("send_default_pii")))


def _is_reported_by_celery(app: App, task: str) -> bool:
    """Return whether this is a Celery task whose failures Sentry's own integration reports."""
    is_adapted = task in app.tasks and app.tasks[task]._spec.is_adapted
    return is_adapted and sentry_sdk.get_client().get_integration("celery") is not None


def _is_error(error: BaseException) -> bool:
    return not any(isinstance(leaf, (Verdict, LeaseLost)) for leaf in leaf_errors(error))


def _capture(
    error: BaseException, *, handled: bool = False, annotate: BaseException | None = None, **scope_fields: Any
) -> None:
    """Send `error` to Sentry.

    A note saying that it was sent is added to the exception `annotate`, which defaults to `error`. `handled` is False
    if the error makes the job fail permanently.
    """
    # Sentry has no DSN, or `sentry_sdk.init` was not called in this process.
    if sentry_sdk.get_client().transport is None:
        return

    def set_mechanism(event: Event, _hint: Hint) -> Event:
        for entry in event.get("exception", {}).get("values", [])[-1:]:
            entry["mechanism"] = {**entry.get("mechanism", {}), "type": "relet", "handled": handled}
        return event

    with sentry_sdk.new_scope() as scope:
        scope.add_event_processor(set_mechanism)
        event_id = sentry_sdk.capture_exception(error, **scope_fields)
    annotated = error if annotate is None else annotate
    annotated.add_note(f"{SENTRY_NOTE} as event {event_id}." if event_id else f"{SENTRY_NOTE}.")
    # Send the Sentry event now if this is a worker's child process, which may be killed soon.
    # Only child processes run jobs in their main thread.
    if current_thread() is main_thread():
        sentry_sdk.flush()


def _report_dead(app: App, letter: DeadJob) -> None:
    if SENTRY_NOTE in letter.stack or _is_reported_by_celery(app, letter.task):
        return
    redacted = to_output(letter)
    with sentry_sdk.isolation_scope() as scope:
        scope.add_event_processor(_omit_thread_stack)
        _tag_scope(scope, letter.task, queue=letter.queue, job=letter.id, attempt=letter.attempts, claim=letter.claims)
        arguments = {"arguments": redacted["args"]} if _sends_arguments(app) else {}
        scope.set_context("relet", {"reason": letter.reason, "stack": redacted["stack"], **arguments})
        fingerprint = ["relet", cause_key(letter.task, letter.error)]
        sentry_sdk.capture_message(f"{letter.task} is dead: {redacted['error']}", "error", fingerprint=fingerprint)


def _filter_log_events(app: App) -> None:
    """Filter the events that Sentry creates from log records, to remove duplicates and hide secrets.

    Two kinds of record are dropped, because Sentry already has their errors: records about a permanently failed job,
    and records forwarded from a child process. Relet's other records are redacted again, because Sentry adds source
    lines and variables to them.
    """

    def process(event: Event, hint: Hint) -> Event | None:
        record = hint.get("log_record")
        logged: dict[str, Any] = getattr(record, "relet", {})
        is_death = logged.get("event") in ("job.dead", "job.abandoned") and logged.get("task") in app.tasks
        if is_death or isinstance(record, RelayedRecord):
            return None
        is_ours = record is not None and record.name.partition(".")[0] == "relet"
        return _omit_thread_stack(_redact_event(event, hint), hint) if is_ours else event

    sentry_sdk.get_global_scope().add_event_processor(process)
    # Django logs a failed task's exception too, and Sentry drops an exception that it has already seen.
    # Sentry must therefore ignore Django's task loggers, or it would drop Relet's report as a duplicate.
    # Filtering out Django's report is not enough, because Sentry would still have seen the exception.
    if hasattr(app, "adopted"):
        # Version 3 of the Sentry SDK renamed `ignore_logger` to `ignore_logger_for_events`.
        ignore = getattr(sentry_logging, "ignore_logger_for_events", sentry_logging.ignore_logger)
        ignore("django.tasks")
        ignore("django_tasks")


# ── Spans and traces, in versions 2 and 3 of the SDK ──────────────────────────────────────────────────────────────────
_TRACE = "sentry-trace"
_BAGGAGE = "sentry-baggage"
"""The key under which Sentry's `baggage` header is stored with a job. The key "baggage" is taken by OpenTelemetry."""
_ORIGIN = "auto.queue.relet"

_sdk: Any = sentry_sdk  # The signatures of the tracing functions depend on the installed version.


def _stream_api() -> Any:
    """Return the module that starts spans in stream mode, or None if the SDK traces with transactions.

    Stream mode is an option in version 2 of the SDK, and the only mode in version 3.
    """
    if not sentry_sdk.VERSION.startswith("2."):
        return sentry_sdk
    options = _sdk.get_client().options
    experiments: dict[str, Any] = options.get("_experiments") or {}
    if (options.get("trace_lifecycle") or experiments.get("trace_lifecycle")) != "stream":
        return None
    traces = getattr(sentry_sdk, "traces", None)
    return traces if hasattr(traces, "get_current_span") else None  # The first releases with the option lack this.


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
    if (stream := _stream_api()) is None:
        transaction = _sdk.continue_trace(incoming, op="queue.process", name=ctx.task, source="task", origin=_ORIGIN)
        span = _with_data(_sdk.start_transaction(transaction), attributes)
    else:
        if incoming:
            stream.continue_trace(incoming)
        fields = {"sentry.op": "queue.process", "sentry.origin": _ORIGIN, "sentry.segment.name.source": "task"}
        span = stream.start_span(name=ctx.task, attributes=attributes | fields, parent_span=None)
    with _entered(span, ctx):
        yield


@contextmanager
def child_span(op: str, name: str, attributes: Mapping[str, str]) -> Generator[None]:
    """Trace the block as a child of the current span. Do nothing if there is no current span."""
    stream = _stream_api()
    if (stream or _sdk).get_current_span() is None:
        yield
        return
    if stream is None:
        span = _with_data(_sdk.start_span(op=op, name=name, origin=_ORIGIN), attributes)
    else:
        span = stream.start_span(name=name, attributes={**attributes, "sentry.op": op, "sentry.origin": _ORIGIN})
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
