"""Declare a Relet task for each Celery task, under the same name."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from contextvars import ContextVar, copy_context
from typing import Any

import msgspec

from relet.app.tasks.limit import parse_limits
from relet.app.tasks.options import TaskSpec
from relet.app.tasks.task import Task
from relet.codec import Codec, encode, encode_by_name
from relet.context import Context
from relet.contrib.celery.atomic import check_atomic
from relet.contrib.celery.bridge import MAX_MESSAGE_BYTES, Bridge
from relet.contrib.celery.jobs import limits_of, longest_limit_us
from relet.contrib.celery.routing import routed_queue
from relet.contrib.celery.run import NewRun, Run, run_job
from relet.errors import DefinitionError
from relet.formats.duration import to_us
from relet.formats.envelope import require_decrypted
from relet.formats.hidden_argument import visible_arguments
from relet.formats.names import task_name
from relet.job.job import MAX_CRASHES
from relet.job.settlement import Retry

MAX_SHOWN_RESULT_BYTES = 16 * 1024


class MessageCodec(Codec):
    """Leaves a job's arguments to Celery's serializers, and never fails a job because of its result."""

    def decode_args(self, text: str) -> tuple[tuple[Any, ...], dict[str, Any]]:
        return (require_decrypted(text, "The arguments"),), {}

    def encode_args(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Encode keyword arguments, or undo `decode_args`."""
        return args[0] if args else self.encode_named(kwargs)

    def encode_named(self, arguments: Mapping[str, Any]) -> str:
        return encode_by_name(arguments, task=self.task, max_bytes=MAX_MESSAGE_BYTES)

    def arguments(self, text: str) -> dict[str, Any]:
        return msgspec.json.decode(visible_arguments(text))

    def check_args(self, text: str) -> None:
        """Accept any arguments. Celery checks them when the job runs."""

    def encode_result(self, value: Any) -> str:
        return shown_result(value)

    def change_without_hint(self, value: Any, text: str) -> str:  # noqa: ARG002  the base class's signature
        return ""


def shown_result(value: object) -> str:
    """Encode a task's result for display. `AsyncResult` gets it from the result backend."""
    with suppress(Exception):
        return encode(value, "the result", max_bytes=MAX_SHOWN_RESULT_BYTES)
    return msgspec.json.encode(f"<{type(value).__name__}>").decode()


def _any_call(**_arguments: Any) -> Any:
    """Stand for the signature of every Celery task."""


def declare_tasks(
    bridge: Bridge,
    variables: Mapping[ContextVar[Any], Any],
    *,
    in_processes: bool,
    hosted_run: NewRun | None = None,
    default_limits: tuple[float | None, float | None] | None = None,
) -> None:
    """Declare the tasks. Each run starts with `variables`, such as a Flask context that was pushed at import.

    Inside Celery's own worker, `hosted_run` creates the runs, and Celery enforces the time limits. `default_limits` are
    that worker's hard and soft limit, which its flags may have changed.
    """

    def run(ctx: Context, stored: str) -> Any:
        for variable in variables.keys() - copy_context().keys():
            variable.set(variables[variable])
        return run_job(bridge, ctx, stored, hosted_run or Run)

    app = bridge.app
    conf = bridge.celery.conf
    hard, soft = default_limits or (conf.task_time_limit, conf.task_soft_time_limit)
    codec = MessageCodec.for_function(_any_call)
    for name, task in bridge.celery.tasks.items():
        if name in app.tasks and not app.tasks[name]._spec.is_adapted:
            raise DefinitionError(f"A Celery task and a Relet task are both named {name!r}. Rename or remove one.")
        check_atomic(bridge, task)
        limits = limits_of(task)
        time_limit = in_processes and (task.time_limit or hard)
        spec = TaskSpec(
            queue=_usual_queue(task),
            # Celery counts the retries. This number limits how often a task may kill its process.
            retry=Retry(max(_attempts(task), MAX_CRASHES), on=(), backoff="fixed", first=0),
            timeout_us=to_us(time_limit, name="time_limit") if time_limit else None,
            limits=parse_limits(limits, codec.signature, name),
            executor="process" if in_processes else "thread",
            is_adapted=True,
            ignores_timeout=hosted_run is not None,
            external_timeout_us=longest_limit_us(task.time_limit or hard, task.soft_time_limit or soft),
        )
        app.tasks[name] = Task[..., Any](app, run, task_name(name), spec, codec.renamed(name), takes_context=True)
        app._declared_limits |= {limit.name: limit.rule for limit in limits}


def _usual_queue(task: Any) -> str:
    """Return the queue for jobs that an operator enqueues. A router function is not asked, as it needs a real call."""
    conf = task.app.conf
    if isinstance(conf.task_routes, Mapping | None):
        with suppress(KeyError):
            return routed_queue(task.app, task.name, ((), {}), {})
    return conf.task_default_queue


def _attempts(task: Any) -> int:
    return task.max_retries + 1 if isinstance(task.max_retries, int) else MAX_CRASHES
