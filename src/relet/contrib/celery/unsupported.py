"""Find the parts of Celery that an application uses, and that Relet does not support or treats differently."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from importlib.util import find_spec
from typing import Any, cast

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.jobs import was_redis
from relet.contrib.celery.reporting import sentry_monitors_beat
from relet.contrib.celery.routing import is_broadcast
from relet.contrib.celery.schedules import own_scheduler
from relet.introspection.celery import own_control_commands, own_receivers, schedules, signals
from relet.operations.doctor.findings import CELERY_ADVICE_CHECK, Findings, note, warning
from relet.store.external_tx.django import has_django

RELET_STEP = "relet.contrib.celery.hosted.step:ReletStep"
"""The boot step that the loader adds. Celery imports it by this name, so a sender does not import the worker."""

# ── What Relet or its worker does not support ─────────────────────────────────────────────────────────────────────────
USE_OWN_WORKER = "run `celery worker` with CELERY_LOADER=relet.contrib.celery:Loader"
_USE_OWN_BEAT = "run `celery beat` and `celery worker` with CELERY_LOADER=relet.contrib.celery:Loader"
_EVENTS = "Celery's events are not sent, so Flower shows nothing", f"use relet web, or {USE_OWN_WORKER}"
_SETTINGS = {
    "worker_send_task_events": _EVENTS,
    "task_send_sent_event": _EVENTS,
    "worker_max_memory_per_child": ("a child is not replaced for its size", "set worker_max_tasks_per_child"),
    "worker_direct": ("workers get no queue of their own", "name such a queue with -Q"),
}
_DEFAULT_STRATEGY = "celery.worker.strategy:default"
_SIGNALS = {
    "heartbeat_sent": "check a worker with `relet health`",
    "task_unknown": "a job waits for a worker that knows its task, and `relet status` reports it",
    "task_rejected": "an unreadable message becomes a dead letter",
    "worker_before_create_process": "use worker_process_init",
}


def find_unsupported(bridge: Bridge) -> Findings:
    """Report each feature that no worker supports on Relet, with what to do instead."""
    for found, instead in _problems(bridge):
        yield warning("celery", found, instead)


def find_missing_in_worker(bridge: Bridge) -> Findings:
    """Report each feature that only Celery's own worker has."""
    for found, instead in _problems_with_alternative(bridge):
        yield warning("celery", found, instead)
    for found in _problems_in_worker(bridge):
        yield warning(CELERY_ADVICE_CHECK, f"under relet worker, {found}", USE_OWN_WORKER)
    if bridge.pool == "prefork" and own_receivers(signals.worker_process_init):
        yield note(
            CELERY_ADVICE_CHECK,
            "under relet worker, tasks may wait for worker_process_init: children start on demand, and idle ones exit",
            USE_OWN_WORKER,
        )
    # No setting shows whether the application uses these.
    yield note(
        "celery",
        "revoking by stamp (revoke_by_stamped_headers) and Flower are not supported",
        f"revoke tasks by their ids and watch them with relet web, or {USE_OWN_WORKER}",
    )


def find_missing_in_beat(bridge: Bridge) -> Findings:
    """Report what is lost if `relet worker` sends the periodic tasks."""
    for found, instead in _problems_in_scheduler(bridge.celery):
        yield warning("celery", found, instead)
    for found in _problems_in_routines(bridge.celery):
        yield warning(CELERY_ADVICE_CHECK, f"under relet worker, {found}", _USE_OWN_BEAT)


def find_added_queues(bridge: Bridge) -> Findings:
    """Report the routed queues that this worker serves, although `celery worker` without `-Q` would not."""
    conf = bridge.celery.conf
    declared = {getattr(queue, "name", queue) for queue in conf.task_queues or [conf.task_default_queue]}
    routed = {task._spec.queue for task in bridge.app.tasks.values() if task._spec.is_adapted}
    if not bridge.app.settings.queues and (added := sorted(routed - declared)):
        yield warning(
            "celery",
            f"this worker serves all queues, whereas Celery's would leave out {', '.join(added)}",
            f"pass -Q {','.join(sorted(declared))} if those queues have workers of their own",
        )


def _problems(bridge: Bridge) -> Iterator[tuple[str, str]]:
    celery = bridge.celery
    if queues := sorted(queue.alias or queue.name for queue in celery.amqp.queues.values() if is_broadcast(queue)):
        yield (
            f"broadcast queues take no tasks: {', '.join(queues)}",
            "give each worker a queue of its own, and send the task to each",
        )
    if celery.conf.task_always_eager:
        yield "task_always_eager is on, so tasks run in their caller and create no jobs", "turn it on only in tests"
    if celery.conf.task_protocol != 2:
        yield "messages of task_protocol 1 are refused", "remove that setting"
    if bridge.app.settings.source("url") == "default":
        yield (
            "no store is named, so jobs go to a file in each process's directory",
            'set RELET_URL, pass Celery(relet=URL), or add "relet.contrib.django" to INSTALLED_APPS',
        )


def _problems_with_alternative(bridge: Bridge) -> Iterator[tuple[str, str]]:
    """Report what `relet worker` lacks, but can achieve in another way."""
    celery = bridge.celery
    steps = {getattr(step, "__name__", str(step)) for group in celery.steps.values() for step in group}
    if names := sorted(steps - {RELET_STEP}):
        yield (
            f"boot steps do not run: {', '.join(names)}",
            f"{USE_OWN_WORKER}, or move their code to the signals worker_init, worker_ready and worker_shutdown",
        )
    if bridge.pool in ("gevent", "eventlet"):
        yield (
            f"the {bridge.pool} pool is not supported, so tasks run in threads",
            f'set worker_pool = "threads", or {USE_OWN_WORKER}',
        )
    for name, (effect, instead) in _SETTINGS.items():
        if celery.conf.get(name):
            yield f"{name} has no effect: {effect}", instead
    for name, instead in _SIGNALS.items():
        if getattr(signals, name).receivers:
            yield f"the signal {name} is never sent", instead


def _problems_in_worker(bridge: Bridge) -> Iterator[str]:
    """Report what only Celery's own worker does."""
    celery = bridge.celery
    conf = celery.conf
    if commands := own_control_commands():
        yield f"broadcasting these control commands raises an error: {', '.join(commands)}"
    if tasks := sorted(name for name, task in celery.tasks.items() if task.Strategy != _DEFAULT_STRATEGY):
        yield f"these tasks are called once for each message, without their own Strategy: {', '.join(tasks)}"
    adjusts_log = signals.after_setup_logger.receivers or signals.after_setup_task_logger.receivers
    if conf.worker_redirect_stdouts and adjusts_log and not signals.setup_logging.receivers:
        yield "what tasks print does not reach Celery's loggers (worker_redirect_stdouts)"
    if bridge.pool == "solo":
        yield "the solo pool runs tasks outside the main thread, where signal.signal and asyncio.get_event_loop fail"
    if bridge.pool == "prefork" and (own_receivers(signals.celeryd_init) or own_receivers(signals.celeryd_after_setup)):
        yield "receivers of celeryd_init and celeryd_after_setup see neither -Q nor -c when they set up the children"
    if conf.get("worker_pool_start_method") == "spawn":
        yield 'children are forked despite worker_pool_start_method = "spawn", unless you set fork_children = false'
    if conf.worker_concurrency == "auto":
        yield 'worker_concurrency = "auto" is refused, unless you pass -c'


def _problems_in_routines(celery: Any) -> Iterator[str]:
    """Report what is lost because the entries of `beat_schedule` become routines, which bypass Celery's scheduler."""
    if own_scheduler(celery) or not celery.conf.beat_schedule:
        return
    if sentry_monitors_beat():
        yield "Sentry's monitors get no check-ins for beat_schedule (monitor_beat_tasks), and report each run as missed"
    if own_receivers(signals.beat_init) or own_receivers(signals.beat_embedded_init):
        yield "beat_schedule runs without the signals beat_init and beat_embedded_init"
    if celery.conf.get("beat_cron_starting_deadline"):
        yield "a missed crontab runs late, despite beat_cron_starting_deadline"


def _problems_in_scheduler(celery: Any) -> Iterator[tuple[str, str]]:
    """Report signs of a scheduler that only the command line of `celery beat` has named."""
    instead = "set beat_scheduler to the class that `celery beat --scheduler` has named"
    scheduler = own_scheduler(celery)
    if str(scheduler).startswith("django_celery_beat.") and (
        custom := sorted(name for name, entry in celery.conf.beat_schedule.items() if _is_custom(entry["schedule"]))
    ):
        yield f"django-celery-beat's own scheduler cannot run these periodic tasks: {', '.join(custom)}", instead
    if celery.conf.get("redbeat_redis_url") and scheduler is None:
        yield "RedBeat is configured, but does not run", instead


def _is_custom(schedule: object) -> bool:
    is_standard = isinstance(schedule, (schedules.schedule, schedules.crontab, schedules.solar))
    return isinstance(schedule, schedules.BaseSchedule) and not is_standard and type(schedule).__name__ != "clocked"


# ── Pitfalls under every worker ───────────────────────────────────────────────────────────────────────────────────────
_LOCKING_PACKAGES = ("celery_once", "celery_singleton")
"""The add-ons that take a lock in `.delay()`, and release it only when the task ends."""


def find_pitfalls(bridge: Bridge) -> Findings:
    """Report what the application may get wrong because Relet is its broker, with what to do instead."""
    databases = _joined_databases(bridge)
    tasks = bridge.celery.tasks
    if databases and (names := sorted(n for n, task in tasks.items() if _locks(task) and bridge.joins_transaction(n))):
        yield warning(
            CELERY_ADVICE_CHECK,
            f"a rollback removes the job but not the lock of {', '.join(names)}, so later calls are discarded",
            "call delay_on_commit, or on PostgreSQL give these tasks the option relet_join_transaction=False",
        )
    if any(database["ATOMIC_REQUESTS"] for database in databases) and any(map(bridge.joins_transaction, tasks)):
        yield note(
            CELERY_ADVICE_CHECK,
            "with ATOMIC_REQUESTS, a view cannot wait for its task, or send one in a failed or read-only transaction",
            "set relet_join_transaction = False for such a task, or for the application",
        )
    if _uses_django_db_backend(bridge) and any(map(_may_repeat, tasks.values())):
        yield warning(
            CELERY_ADVICE_CHECK,
            "the result backend django-db counts a chord's member twice if it runs again, as an atomic task or one with "
            "acks_late can, and the chord's body may then never run",
            'if you use chords, set result_backend = "relet"',
        )
    if _orders_queues(bridge):
        yield warning(
            CELERY_ADVICE_CHECK,
            "priorities apply only within a queue, and a worker takes turns among its queues in any queue_order_strategy",
            "give an urgent queue workers of its own, or a weight: RELET_QUEUES=urgent=9,bulk=1",
        )
    if _django_ignores_psycopg2():
        yield (warning if "psycopg2" in sys.modules else note)(
            CELERY_ADVICE_CHECK,
            "Django uses psycopg 3 in place of psycopg2 since both are installed, so code that gives it psycopg2's "
            "helpers, such as execute_values or sql.SQL, or a tuple for IN %s, fails",
            "port such code to psycopg 3, and then uninstall psycopg2. Only uninstalling psycopg 3 undoes the change",
        )


def _django_ignores_psycopg2() -> bool:
    if not has_django() or not find_spec("psycopg2"):
        return False
    connections = sys.modules["django.db"].connections.all()
    return any(each.vendor == "postgresql" and each.Database.__name__ == "psycopg" for each in connections)


def _joined_databases(bridge: Bridge) -> list[Mapping[str, Any]]:
    """Return the settings of the Django databases that hold the store."""
    if not has_django():
        return []
    location = bridge.app._transaction_writer.location
    connections = sys.modules["django.db"].connections.all()
    return [each.settings_dict for each in connections if location.is_django(each.vendor, each.settings_dict)]


def _uses_django_db_backend(bridge: Bridge) -> bool:
    name = str(bridge.celery.backend_cls or bridge.celery.conf.result_backend)
    return name.startswith("django-db") or ("django_celery_results" in name and "DatabaseBackend" in name)


def _may_repeat(task: Any) -> bool:
    return bool(task.acks_late or getattr(task, "atomic", False))


def _locks(task: object) -> bool:
    return any(base.__module__.partition(".")[0] in _LOCKING_PACKAGES for base in type(task).__mro__)


def _orders_queues(bridge: Bridge) -> bool:
    """Return whether the application seems to rely on Redis to serve one queue before another."""
    celery = bridge.celery
    conf = celery.conf
    options: Mapping[str, Any] = conf.broker_transport_options or {}
    if options.get("queue_order_strategy", "round_robin") != "round_robin":
        return True
    table: object = conf.task_routes
    routes = cast("Mapping[str, Any]", table).values() if isinstance(table, Mapping) else ()
    has_priorities = (
        "priority_steps" in options
        or any(task.priority is not None for task in celery.tasks.values())
        or any(isinstance(route, Mapping) and "priority" in route for route in routes)
    )
    queues = {*celery.amqp.queues, *(task._spec.queue for task in bridge.app.tasks.values() if task._spec.is_adapted)}
    return was_redis(conf) and has_priorities and len(queues) > 1
