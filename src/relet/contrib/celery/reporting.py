"""Set up logging and Sentry, so that the failure of a Celery task is reported once."""

from __future__ import annotations

import logging
import sys
from typing import Any

from relet.integrations import Integration
from relet.introspection.celery import REQUEST_LOGGER, TRACE_LOGGER, signals
from relet.work.executors.log_relay import RelayedRecord, RelayHandler

_SENTRY = Integration(
    "complete or deduplicate Sentry's reports about Celery tasks",
    requires="sentry-sdk 2 or 3",
    uses=("sentry_sdk:get_client", "sentry_sdk:get_global_scope"),
)


def set_up_logging(celery: Any, level: int | str) -> None:
    """Leave logging to Celery if the application adjusts it through signals, and otherwise to Relet."""
    if not any(
        each.receivers for each in (signals.setup_logging, signals.after_setup_logger, signals.after_setup_task_logger)
    ):
        if TRACE_LOGGER.level == logging.NOTSET:
            TRACE_LOGGER.setLevel(logging.CRITICAL)  # Relet logs the same failures, with secrets redacted.
        return
    # Each process writes its own log then, so a child must not also pass its records to the worker.
    for handler in [each for each in logging.root.handlers if isinstance(each, RelayHandler)]:
        logging.root.removeHandler(handler)
    celery.log.setup_logging_subsystem(level)


def avoid_duplicates_in_sentry(celery: Any) -> None:
    """Drop Relet's events about Celery tasks while Sentry's Celery integration reports them."""
    sentry: Any = sys.modules.get("sentry_sdk")
    if sentry is None or not _SENTRY.fits():
        return

    def drop_duplicate(event: dict[str, Any], hint: dict[str, Any]) -> dict[str, Any] | None:
        record = hint.get("log_record")
        if isinstance(record, RelayedRecord):  # The child process has sent it.
            return None
        is_duplicate = (
            getattr(record, "relet", {}).get("task") in celery.tasks or getattr(record, "name", "") == REQUEST_LOGGER
        )
        return None if is_duplicate and sentry.get_client().get_integration("celery") else event

    sentry.get_global_scope().add_event_processor(drop_duplicate)


def send_to_sentry(task: str, task_id: str, error: Exception) -> None:
    """Report a failure outside the task's code, which Sentry's Celery integration cannot see."""
    sentry: Any = sys.modules.get("sentry_sdk")
    if sentry is not None and _SENTRY.fits() and sentry.get_client().get_integration("celery"):
        tags = {"relet.task": task, "celery_task_id": task_id}
        sentry.capture_exception(error, tags=tags, fingerprint=["relet", task, type(error).__name__])


def sentry_monitors_beat() -> bool:
    """Return whether Sentry expects a check-in for each task that Beat sends."""
    sentry: Any = sys.modules.get("sentry_sdk")
    integration = sentry is not None and _SENTRY.fits() and sentry.get_client().get_integration("celery")
    return bool(getattr(integration, "monitor_beat_tasks", False))


def flush_reports() -> None:
    """Send a child's last errors, traces and logs. A forked child does not inherit the exit handlers that do this."""
    if sentry := sys.modules.get("sentry_sdk"):
        sentry.flush()
    if (trace := sys.modules.get("opentelemetry.trace")) and hasattr(trace.get_tracer_provider(), "force_flush"):
        trace.get_tracer_provider().force_flush()
    logging.shutdown()
