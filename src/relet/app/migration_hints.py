"""Errors that show the Relet equivalent of a method or option name from Celery, RQ, Dramatiq, Huey or arq."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from inspect import Parameter, Signature
from typing import TYPE_CHECKING, Any, cast

MAX_WAIT_WITHOUT_DEBOUNCE = (
    "max_wait here only limits how long debounce='…' postpones a job, and debounce is not set. To get an alert when "
    "jobs wait too long, write app.queue(name, max_wait=…). To drop a job that starts too late, write expires=…."
)

_CONTEXT_HINTS = {"ctx": "Context", "context": "Context", "flow": "Flow"}
_TASK_ADVICE = {
    "delay send": "{task}.enqueue(…)",
    "delay_on_commit apply_async_on_commit": "{task}.enqueue(…), which joins an atomic() block on the same database",
    "apply_async send_with_options schedule": "{task}.options(delay=…, at=…, queue=…).enqueue(…)",
    "s": "{task}.partial(…) in a relet.chain, and otherwise {task}.call(…)",
    "si signature message": "{task}.call(…), for relet.chain, app.batch and app.enqueue_many",
    "map starmap chunks enqueue_many": "app.enqueue_many({task}.call(x) for x in …)",
    "aenqueue_many": "await app.aenqueue_many({task}.call(x) for x in …)",
    "enqueue_async": "await {task}.aenqueue(…)",
    "enqueue_on_commit": "{task}.options(tx=session).enqueue(…)",
    "apply call_local": "{task}(…) or {task}.run_now(…)",
    "retry": "raise RetryLater(delay)",
    "request": "a first parameter ctx: Context",
    "update_state": "ctx.progress(percent, message)",
}
_APP_ADVICE = {
    "send_task enqueue_job": "app.enqueue_by_name(name, arguments)",
    "enqueue enqueue_call": "task.enqueue(…)",
    "enqueue_in enqueue_at": "task.options(delay=…, at=…).enqueue(…)",
    "actor": "@app.task",
    "periodic cron periodic_task add_periodic_task": "@app.routine(cron=…) or app.schedules.upsert(…)",
    "AsyncResult fetch_job get_job": "app.job(id)",
    "conf config_from_object": "settings in relet.toml, or RELET_… variables",
    "autodiscover_tasks": "an import of each module with tasks, in the module of the app",
    "control": "app.workers, app.queues and job.cancel()",
    "add_middleware pre_execute post_execute": "@app.around_run",
    "on_startup on_shutdown": "@app.around_worker",
    "stats": "app.figures or app.status()",
    "immediate": "with app.inline():",
}
_JOB_ADVICE = {
    "get get_result return_value": "job.result(timeout)",
    "revoke abort": "job.cancel()",
    "status get_status successful failed": "job.state",
    "reschedule": "app.jobs.snooze(job.id, until)",
    "signal send send_event emit": "app.emit(name, value), which a flow receives with flow.wait_for(name)",
    "ready": "job.state.ended",
    "task_id job_id message_id": "job.id",
}
_CHAIN_ADVICE = {"delay apply_async": ".enqueue(), which returns a list of the jobs"}
_OPTION_ADVICE = (
    # Each row has an option's names in libraries such as Celery, its name in Relet, and a hint for the user.
    # The hint is shown only if the function that the user called has that Relet option.
    ("countdown _defer_by", "delay", "delay=…"),
    ("eta _defer_until", "at", "at=…"),
    ("queue_name _queue_name routing_key", "queue", "queue=…"),
    ("time_limit soft_time_limit job_timeout", "timeout", "timeout='30s'"),
    ("ttl max_age _expires", "expires", "expires='1h'"),
    ("task_id job_id _job_id", "idempotency_key", "idempotency_key=…, or unique='…' to allow a new job after this one"),
    ("task_id job_id _job_id", "unique", "unique='…'"),
    ("depends_on link", "after", "after=…, on the job that comes later"),
    ("max_retries retries max_tries", "retry", "retry=N, which counts the first attempt too"),
    ("max_retries retries max_tries", "max_attempts", "max_attempts=N, which counts the first attempt too"),
    ("session connection conn db transaction on_commit", "tx", "tx=…, with your session or connection"),
    ("args kwargs", "every", "app.schedules.upsert(name, task.call(…), cron=…), whose call holds the arguments"),
    ("timezone time_zone", "tz", "tz='Europe/Oslo'"),
    ("retry_on retry_for on", "retry", "retry=Retry(5, on=(OSError,)), or raise Reject(reason) to fail for good"),
    ("give_up_on no_retry_on", "retry", "retry=Retry(5, give_up_on=(ValueError,)), or raise Reject(reason)"),
    ("autoretry_for retry_when", "retry", "retry=Retry(5, on=(OSError,))"),
    ("dont_autoretry_for throws", "retry", "retry=Retry(5, give_up_on=(ValueError,))"),
    (
        "backoff retry_backoff retry_backoff_max default_retry_delay retry_delay min_backoff max_backoff",
        "retry",
        "retry=Retry(5, first=…, cap=…)",
    ),
    ("retry_jitter", "retry", "retry=Retry(5, jitter=False)"),
    ("retry_kwargs", "retry", "retry=Retry(5, first=…), which counts the first attempt too"),
    ("base on_success", "retry", "a hook, @app.around_run(task), or on_failure=another_task"),
    ("serializer", "retry", "nothing: arguments and results are always JSON"),
    ("track_started", "retry", "nothing: job.state always shows that a job is running"),
    ("bind context", "retry", "a first parameter ctx: Context"),
    ("retry", "max_attempts", "max_attempts=N, or retry=… in @app.task"),
    ("cron every schedule", "searchable", "@app.routine(cron=…) or @app.routine(every=…)"),
    ("concurrency", "limits", "limits=[Limit('name', concurrency=1, per='{customer_id}')]"),
    ("rate_limit rate", "limits", "limits=[Limit('name', rate='10/min')]"),
    (
        "acks_late reject_on_worker_lost",
        "retry",
        "nothing: the job of a dead worker runs again, unless its task has at_most_once=True",
    ),
    ("ignore_result store_results result_ttl", "retry", "nothing: results are kept for the setting keep_finished"),
)


def advice_for_option(name: str, known: Container[str]) -> str | None:
    """Return advice on another job queue's option, such as Celery's `countdown`, or None.

    `known` holds the Relet options that the called function accepts.
    """
    return next((advice for names, ours, advice in _OPTION_ADVICE if name in names.split() and ours in known), None)


def advice_for_keywords(task: str, signature: Signature, keywords: Iterable[str], options: Container[str]) -> str:
    """Return advice if a call has a job's option among its arguments, as Celery's `apply_async` would. Otherwise ""."""
    if any(parameter.kind is Parameter.VAR_KEYWORD for parameter in signature.parameters.values()):
        return ""
    for name in keywords:
        if name in signature.parameters:
            continue
        if name in ("args", "kwargs"):
            return f"Pass the arguments as in a call of the function: {task}.enqueue(*args, **kwargs)."
        if advice := (f"{name}=…" if name in options else advice_for_option(name, options)):
            option, _, remark = advice.partition(",")
            return f"To set an option of the job, write {task}.options({option}).enqueue(…){remark and ','}{remark}."
    return ""


def advice_for_context(signature: Signature) -> str:
    """Return advice if the first parameter looks like a `Context` without its type hint. Otherwise ""."""
    first = next(iter(signature.parameters.values()), None)
    if first is None or first.name not in _CONTEXT_HINTS or first.annotation not in (Parameter.empty, Any):
        return ""
    hint = _CONTEXT_HINTS[first.name]
    return f"If Relet should pass {first.name!r}, give it its type hint: write {first.name}: relet.{hint}."


class _Missing:
    """A stand-in for a method of another job queue, such as `delay`. It raises AttributeError with Relet's equivalent.

    This is a descriptor because a `__getattr__` method would slow down access to every other attribute of the class.
    """

    def __init__(self, cls: type, name: str, advice: str) -> None:
        self._cls = cls
        self._name = name
        self._advice = advice

    def __get__(self, instance: object, owner: type) -> Any:
        with suppress(AttributeError):  # A mixin of the user's may have a method of this name.
            return getattr(cast("object", super(self._cls, owner if instance is None else instance)), self._name)
        relet_equivalent = self._advice.format(task=getattr(instance, "__name__", "task"))
        raise AttributeError(f"{owner.__name__} has no {self._name!r}. In Relet, write {relet_equivalent}", name="")


class AdviceBase:
    """A base class that makes the methods of other job queues raise an AttributeError with a hint.

    A subclass passes `table`, which maps each method name to its hint. Type checkers, `hasattr` and `dir` do not see
    these methods.
    """

    __slots__ = ()

    def __init_subclass__(cls, table: Mapping[str, str] | None = None) -> None:
        super().__init_subclass__()
        for names, advice in (table or {}).items():
            for name in names.split():
                setattr(cls, name, _Missing(cls, name, advice))

    def __dir__(self) -> Iterable[str]:
        return [name for name in super().__dir__() if hasattr(type(self), name) or hasattr(self, name)]


class TaskAdvice(AdviceBase, table=_TASK_ADVICE):
    """Makes the task methods of other job queues, such as Celery's `delay`, raise an error that shows the Relet way."""

    __slots__ = ()


class AppAdvice(AdviceBase, table=_APP_ADVICE):
    """Makes the app methods of other job queues, such as `send_task`, raise an error that shows the Relet way."""

    __slots__ = ()


class ChainAdvice(AdviceBase, table=_CHAIN_ADVICE):
    """Makes a call such as Celery's `chain(...).delay()` raise an error that shows the Relet way."""

    __slots__ = ()


class JobAdvice(AdviceBase, table=_JOB_ADVICE):
    """Makes the job methods of other job queues, such as Celery's `get`, raise an error that shows the Relet way."""

    __slots__ = ()


class JobsAdvice:
    """Makes `app.jobs.get` raise an error that shows how to get a job by its id.

    Speed does not matter here, so it uses `__getattr__`. Unlike `_Missing`, that adds no name to `dir` of the class.
    """

    __slots__ = ()

    if not TYPE_CHECKING:  # Type checkers must still report an unknown name.

        def __getattr__(self, name: str) -> object:
            if name in ("get", "aget", "fetch"):
                raise AttributeError(f"Jobs has no {name!r}. In Relet, write app.job(id)", name="")
            return object.__getattribute__(self, name)
