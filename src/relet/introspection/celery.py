"""The internals of Celery's worker that `relet.contrib.celery` calls in that worker's place, or replaces.

Celery and kombu have no type hints, so their public modules are imported here too, as `Any`.
"""

from __future__ import annotations

import inspect
import os
import signal
import weakref
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from functools import cache, partial, wraps
from importlib import import_module
from typing import Any, NamedTuple

from relet.introspection.versions import require_tested_version

require_tested_version("celery")

beat: Any = import_module("celery.beat")
backends: Any = import_module("celery.backends.base")
bootsteps: Any = import_module("celery.bootsteps")
control: Any = import_module("celery.app.control")
exceptions: Any = import_module("celery.exceptions")
nodenames: Any = import_module("celery.utils.nodenames")
registry: Any = import_module("celery.app.registry")
results: Any = import_module("celery.result")
routes: Any = import_module("celery.app.routes")
saferepr: Any = import_module("celery.utils.saferepr").saferepr
schedules: Any = import_module("celery.schedules")
signals: Any = import_module("celery.signals")
states: Any = import_module("celery.states")
testing_worker: Any = import_module("celery.contrib.testing.worker")
worker_state: Any = import_module("celery.worker.state")
kombu: Any = import_module("kombu")
compression: Any = import_module("kombu.compression")
kombu_common: Any = import_module("kombu.common")
kombu_errors: Any = import_module("kombu.exceptions")
kombu_json: Any = import_module("kombu.utils.json")
kombu_url: Any = import_module("kombu.utils.url")
serialization: Any = import_module("kombu.serialization")
virtual: Any = import_module("kombu.transport.virtual")

_einfo: Any = import_module("billiard.einfo")
_pools: Any = import_module("kombu.pools")
_symbol_by_name: Any = cache(import_module("kombu.utils.imports").symbol_by_name)
_solo: Any = import_module("celery.concurrency.solo")
_thread: Any = import_module("celery.concurrency.thread")
_state: Any = import_module("celery._state")
_trace: Any = import_module("celery.app.trace")

ZERO_MEANS_NO_TIMEOUT: bool = import_module("celery").VERSION[:2] < (5, 7)
"""Whether `get(timeout=0)` waits without a limit."""
TRACE_LOGGER: Any = _trace.logger
"""The logger to which Celery writes the result or the error of each task."""
REQUEST_LOGGER = "celery.worker.request"
"""The name of the logger for timeouts and lost processes."""


class Traced(NamedTuple):
    """How a task has ended."""

    state: str
    value: Any
    """The return value, or else the exception."""


def registered_task(celery: Any, name: str) -> Any:
    """Return the task of this name or None. Unlike `celery.tasks`, this does not finalize the application."""
    return celery._tasks.get(name)


def own_receivers(celery_signal: Any) -> list[Any]:
    """Return the receivers that the application has connected to a signal."""
    receivers: list[Any] = [each() if isinstance(each, weakref.ref) else each for _, each in celery_signal.receivers]
    return [each for each in receivers if each is not None and _is_applications(each)]


def own_control_commands() -> list[str]:
    """Return the names of the remote control commands that the application has registered."""
    commands = import_module("celery.worker.control").Panel.data
    return sorted(name for name, command in commands.items() if _is_applications(command))


def _is_applications(function: object) -> bool:
    """Return whether a function comes from the application, and not from Celery or Relet."""
    return str(getattr(function, "__module__", "")).partition(".")[0] not in ("celery", "relet")


def step_classes(celery: Any, blueprint: str) -> list[type]:
    """Return the boot steps that the application has added, as classes or by name, and that can be imported."""
    classes: list[object] = []
    for step in celery.steps[blueprint]:
        with suppress(ImportError, AttributeError, ValueError):
            classes.append(_symbol_by_name(step))
    return [each for each in classes if isinstance(each, type)]


def task_registry(celery: Any) -> Any:
    """Return `celery.tasks`, without finalizing the application."""
    return celery._tasks


def restore_django_task_class(celery: Any) -> None:
    """Give Django's tasks `delay_on_commit`. Before 5.7, Celery assumes that every subclass has its own task class."""
    uses_django = any(type(fixup).__name__ == "DjangoFixup" for fixup in celery._fixups)
    if uses_django and celery.task_cls == "celery.app.task:Task":
        celery.task_cls = "celery.contrib.django.task:DjangoTask"


def backend_class(celery: Any) -> Any:
    """Return the class of the result backend, without creating one, which might connect."""
    by_url = import_module("celery.app.backends").by_url
    return by_url(celery.backend_cls or celery.conf.result_backend, celery.loader)[0]


def known_outcome(result: Any) -> dict[str, Any] | None:
    """Return the final state that an `AsyncResult` has already read, or None."""
    return result._cache


def set_outcome(result: Any, meta: dict[str, Any]) -> None:
    """Give an `AsyncResult` its state. If that is final, the result keeps it and calls its callbacks."""
    result._maybe_set_cache(meta)


def select_queues(celery: Any, names: Iterable[str]) -> Mapping[str, Any]:
    """Tell Celery the worker's queues, which need not be declared. The result shows later changes of that selection."""
    selected = {name: celery.amqp.queues.get(name) or kombu.Queue(name) for name in names}
    if selected:
        celery.amqp.queues._consume_from = selected
    return selected


def set_up_tracing(celery: Any, hostname: str) -> None:
    """Make the application the current one, and let a task's own `__call__` see its request."""
    _trace.setup_worker_optimizations(celery, hostname)


def drop_connections(celery: Any) -> None:
    """Make the application choose its connections anew."""
    celery._after_fork()


def existing_pool(celery: Any) -> Any:
    """Return the application's pool of connections, or None if reading `celery.pool` would create it."""
    return celery._pool


def unregister_pools(connection: Any) -> None:
    """Remove the pools for a connection from kombu's global tables. Their users keep them."""
    for table in (_pools.producers, _pools.connections):
        with suppress(KeyError):
            del table[connection]


def applications() -> list[Any]:
    """Return the Celery objects of this process."""
    return [app for ref in _state._apps.data.copy() if (app := ref()) is not None]  # Other threads may add some.


def known_broker_url(celery: Any) -> Any:
    """Return the broker to which an application sends, as far as that is known without loading its configuration."""
    return celery.conf.broker_write_url if celery.configured else celery._preconf.get("broker_url")


def set_up_child(celery: Any) -> None:
    """Drop inherited connections, and forbid waiting for a result inside a task, as Celery's prefork pool does."""
    drop_connections(celery)
    _state._set_task_join_will_block(True)


def new_request(task: Any, message: Any, hostname: str, on_requeue: Callable[[], object] = lambda: None) -> Any:
    """Decode a kombu message into the task's `Request`. `on_requeue` is called if Celery wants it delivered again."""

    def on_reject(_logger: object, _errors: object, requeue: bool) -> None:
        if requeue:
            on_requeue()

    request_class = _symbol_by_name(task.Request)
    return request_class(message, app=task.app, task=task, hostname=hostname, on_reject=on_reject)


def context_of(request: Any) -> Any:
    """Return the request in the form that tasks and result backends take."""
    return request._context


def trace(request: Any) -> Traced:
    """Run the task with its signals, handlers and canvas, and store its result."""
    task = request.task
    fields: dict[str, Any] = {**request.request_dict, **(request.message.payload[2] or {}), "is_eager": False}
    request.on_accepted(os.getpid(), _trace.time.monotonic())
    try:
        value, problem, seconds, text = _trace.trace_task(
            task, request.id, request.args, request.kwargs, fields, app=task.app, hostname=request.hostname
        )
        request.on_success((True, value, seconds) if problem else (False, text, seconds))
    finally:
        worker_state.task_ready(request)
    return Traced(problem.state, problem.retval) if problem else Traced(states.SUCCESS, value)


def report_if_expired(request: Any) -> bool:
    """Store the state REVOKED and send its signal if the task has expired. Return whether it has."""
    if request.expires is None:
        return False
    try:
        return request.revoked()
    finally:
        worker_state.revoked.discard(request.id)


def report_revoked(request: Any, *, terminated: bool) -> None:
    """Store the state REVOKED, tell the task's chord, and send the signal `task_revoked`."""
    request._announce_revoked("terminated" if terminated else "revoked", terminated, None, False)


def report_timeout(request: Any, seconds: float) -> None:
    """Store the error `TimeLimitExceeded`, and call the task's error callbacks."""
    request.on_timeout(False, seconds)


def report_lost(request: Any, error: Exception, *, may_requeue: bool) -> None:
    """Let Celery handle the loss of a task's process. It stores the failure, unless it requeues or retries the task."""
    try:
        raise error
    except exceptions.WorkerLostError:
        info = _einfo.ExceptionInfo()
    task = request.task
    if may_requeue or not (task.reject_on_worker_lost or getattr(task, "retry_on_worker_lost", False)):
        request.on_failure(info)
    else:
        task.backend.mark_as_failure(request.id, error, request=request._context, store_result=request.store_errors)


def is_declaration_discarded() -> bool:
    """Return whether kombu is declaring a queue only to create it, and drops the answer, as it does before a send."""
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_code is kombu.Queue._create_queue.__code__:
            return frame.f_locals["self"].on_declared is None
        frame = frame.f_back
    return False


# ── Inside Celery's own worker ──
def control_being_created(celery: Any) -> Any:
    """Return the application's `Control` if its constructor is among the callers, or else None."""
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_code is control.Control.__init__.__code__ and frame.f_locals["app"] is celery:
            return frame.f_locals["self"]
        frame = frame.f_back
    return None


def worker_app() -> Any:
    """Return the application of the worker to which this process belongs. A task can change only the current one."""
    return _state.default_app


def pool_size(pool: Any) -> int:
    """Return the concurrency of a pool. Before Celery 5.7, a green pool's `num_processes` counts its running tasks."""
    return pool._pool.size if pool.is_green else pool.num_processes


def is_solo(pool: Any) -> bool:
    """Return whether a pool runs each task in the thread of Celery's loop."""
    return isinstance(pool, _solo.TaskPool)


def has_threads(pool: Any) -> bool:
    """Return whether a pool runs its tasks in threads or greenlets of the worker's own process."""
    return pool.is_green or isinstance(pool, _thread.TaskPool)


def send_to_pool(consumer: Any, task: Any, message: Any) -> None:
    """Pass a message to the pool in the way of Celery's strategy, but without its log lines and signals."""
    requests = import_module(REQUEST_LOGGER)
    app = consumer.app
    request_class = requests.create_request_cls(requests.Request, task, consumer.pool, consumer.hostname, None, app=app)
    request_class(message, app=app, task=task).execute_using_pool(consumer.pool)


def keep_sent_tasks(pool: Any) -> None:
    """Make a started prefork pool report every task that it has sent to a child.

    When the worker stops, `flush` forgets the tasks whose start the main process has not read yet, although they run.
    """
    jobs = getattr(pool._pool, "_cache", None)
    flush = pool.flush
    if jobs is None or flush is None:
        return

    def flush_unsent() -> None:
        before = dict(jobs)
        flush()
        jobs.update({key: job for key, job in before.items() if job._write_to is not None and not job.ready()})

    pool.flush = flush_unsent


def can_kill(pool: Any) -> bool:
    """Return whether a pool can stop a running task. Those with threads cannot."""
    inherited = import_module("celery.concurrency.base").BasePool.terminate_job
    return getattr(pool.terminate_job, "__func__", None) is not inherited


def kill_task(pool: Any, request: Any) -> None:
    """Kill a running task without announcing it."""
    pool.terminate_job(request.worker_pid, getattr(signal, "SIGKILL", signal.SIGTERM))
    worker_state.task_ready(request)


def was_revoked(request: Any) -> bool:
    """Return whether Celery has announced the task as revoked."""
    return request._already_revoked


def was_cancelled(request: Any) -> bool:
    """Return whether Celery has stopped the task in a cold shutdown."""
    return request._already_cancelled


def exception_in(info: Any) -> BaseException:
    """Return the exception of an `ExceptionInfo`, which is wrapped unless it has come from another process."""
    return info.exception.exc if isinstance(info.exception, _einfo.ExceptionWithTraceback) else info.exception


def encode_broadcast(channel: Any, message: dict[str, Any], exchange: str, routing_key: str) -> None:
    """Make a message storable as JSON, and add its address."""
    channel._inplace_augment_message(message, exchange, routing_key)


def deliver_broadcast(transport: Any, queue: str, message: dict[str, Any]) -> None:
    """Pass a stored message to the consumer of this queue, if it still has one."""
    if callback := transport._callbacks.get(queue):
        callback(message)


# ── Replacements. Each `around` is called with the usual method, and then with that method's arguments. ──
def add_base(instance: object, base: type[object]) -> None:
    """Give an object the behaviour of `base`. Its own class stays in front, so that its overrides still run."""
    own = type(instance)
    if not issubclass(own, base):
        instance.__class__ = base if issubclass(base, own) else type(own.__name__, (own, base), {})


def redirect_connections(amqp: Any, connect: Callable[..., Any]) -> None:
    """Make an application call `connect` in place of `kombu.Connection`."""
    amqp.Connection = connect


def wrap_sending(celery: Any, around: Callable[..., Any]) -> None:
    """Wrap the function that publishes a task's message. This may be repeated."""
    amqp = celery.amqp
    if inspect.isfunction(amqp.send_task_message):
        amqp.send_task_message = partial(around, amqp.send_task_message)


def wrap_backend(
    backend: Any, *, store: Callable[..., Any], wait: Callable[..., Any], forget: Callable[..., Any]
) -> None:
    """Wrap the methods with which a backend stores, awaits and forgets results. This may be repeated."""
    if "forget" not in vars(backend):
        backend.store_result = partial(store, backend.store_result)
        backend.wait_for_pending = partial(wait, backend.wait_for_pending)
        backend.iter_native = partial(wait, backend.iter_native)
        backend.forget = partial(forget, backend.forget)


def wrap_task_function(task: Any, call: Callable[..., Any]) -> None:
    """Make a task run `call(task, function, args, kwargs)` in place of its function, inside Celery's tracer."""
    function = task.run

    @wraps(function)
    def run(*args: Any, **kwargs: Any) -> Any:
        return call(task, function, args, kwargs)

    task.run = run


def replace_sends_on_commit(task: Any, send: Callable[..., Any]) -> None:
    """Make a Django task's `delay_on_commit(…)` call `send(task, "delay", …)`, and likewise for `apply_async`."""
    for method in ("delay", "apply_async"):
        if hasattr(task, f"{method}_on_commit"):
            setattr(task, f"{method}_on_commit", partial(send, task, method))


def intercept_replace(task: Any, instead: Callable[..., Any]) -> None:
    """Make a task's `self.replace(signature)` call `instead`."""
    task.replace = instead


def replace_links(task: Any, links: list[Any]) -> None:
    """Change the signatures that Celery sends when the running task has returned."""
    task.request.callbacks = links


def wrap_scheduler(scheduler: Any, **wrappers: Callable[..., Any]) -> None:
    """Wrap methods of Beat's scheduler, such as `tick`. Each wrapper gets the method as its first argument."""
    for name, around in wrappers.items():
        setattr(scheduler, name, partial(around, getattr(scheduler, name)))


def set_last_run(scheduler: Any, entry: Any, last_run: datetime) -> None:
    """Change when an entry has last run, and let the scheduler work out again which one is next."""
    if entry.last_run_at.timestamp() != last_run.timestamp():
        # A crontab compares the hours of this time, so it must be in the schedule's zone.
        entry.last_run_at = last_run.astimezone(entry.default_now().tzinfo)
        scheduler._heap = None


def has_own_lock(scheduler: Any) -> bool:
    """Return whether a scheduler already lets only one Beat work, as RedBeat does."""
    return bool(getattr(scheduler, "lock_key", None))


def prepare_for_takeover(scheduler: Any) -> None:
    """Let another process continue the work of a Beat scheduler at any moment."""
    scheduler.sync_every_tasks = 1  # Otherwise a successor would repeat the last minutes.
    if hasattr(scheduler, "lock_key"):  # RedBeat's own lock would outlive a kill by 25 minutes.
        scheduler.lock_key = None


def watch_pool(pool: Any) -> None:
    """Pass each request that enters the pool to its message's `enter_pool`. This suits any pool and `Request` class."""
    apply_async = pool.apply_async

    def watched(target: Any, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        request: Any = getattr(options.get("callback"), "__self__", None)
        enter_pool = getattr(getattr(request, "message", None), "enter_pool", None)
        if enter_pool is None:
            return apply_async(target, args, kwargs, **options)
        return enter_pool(request, apply_async, target, args, kwargs, options)

    with suppress(AttributeError):  # `require_watched_pool` reports this.
        pool.apply_async = watched


def disable_rate_limits(consumer: Any) -> None:
    """Make one worker ignore the `rate_limit` of its tasks, without changing the application's settings."""
    consumer.disable_rate_limits = True


def stop_worker(*, exit_code: int) -> None:
    """Begin a warm shutdown, as Celery's handler of SIGTERM does."""
    worker_state.should_stop = exit_code
