"""Set up logging for a long-running command: a worker, the web server or the supervisor."""

from __future__ import annotations

import logging
from collections.abc import Generator, Mapping
from contextlib import contextmanager

from relet.cli.output import Output
from relet.logs import get_logger
from relet.logs.events import EventLogger
from relet.logs.output import LineHandler, WorkerFormatter, set_up
from relet.runtime.clock import SystemClock
from relet.runtime.events import Emitter
from relet.settings import Settings
from relet.store.connections.current import unless_replayed
from relet.store.open import is_cluster


@contextmanager
def logging_to(settings: Settings, out: Output, worker: str = "") -> Generator[Emitter]:
    """Send log lines to stderr within the block, and yield a callback that logs Relet's events.

    `worker` is the worker's name. In JSON format, it is included in every line. In text format, it appears only in the
    first line.
    """
    worker_fields = {"worker": worker} if worker and settings.log_format == "json" else {}
    writer = set_up(
        out.stderr,
        form=settings.log_format,
        level=settings.log_level,
        level_is_default="log_level" not in settings.given,
        context=lambda: _job_log_fields() or worker_fields,
        gate=unless_replayed,
        colour=out.style.colour,
    )
    try:
        yield EventLogger(SystemClock())
    finally:
        if writer is not None:
            writer.close()


@contextmanager
def copying_to_node_log(settings: Settings) -> Generator[None]:
    """In a cluster, also write a worker's log lines to its node's folder, for `relet cluster logs`.

    Enter this block after `logging_to`, which would take this handler for one of the application's.
    """
    if not is_cluster(settings.url):
        yield
        return
    from relet.store.cluster.config import locate
    from relet.store.cluster.log_files import LogFile

    file = LogFile(locate(settings.url).local_folder(), "worker")
    handler = LineHandler(file, WorkerFormatter(_job_log_fields, settings.worker), unless_replayed)
    loggers = [logging.root] if get_logger().propagate else [logging.root, get_logger()]
    for logger in loggers:
        logger.addHandler(handler)
    try:
        yield
    finally:
        for logger in loggers:
            logger.removeHandler(handler)
        handler.close()


def _job_log_fields() -> Mapping[str, object]:
    """Return the log fields that identify the current job, or no fields outside a job."""
    from relet.context import current
    from relet.errors import UsageError

    try:
        ctx = current()
    except UsageError:
        return {}
    return {"job": str(ctx.job_id), "attempt": ctx.attempt, "worker": ctx.lease.worker_id, "task": ctx.task}
