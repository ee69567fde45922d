"""Find what an application may get wrong because Relet is its broker, whichever worker runs its tasks."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from importlib.util import find_spec
from typing import Any, cast

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.jobs import was_redis
from relet.operations.doctor.findings import CELERY_ADVICE_CHECK, Findings, note, warning
from relet.store.external_tx.django import has_django

_LOCKING_PACKAGES = ("celery_once", "celery_singleton")
"""The add-ons that take a lock in `.delay()`, and release it only when the task ends."""


def find_pitfalls(bridge: Bridge) -> Findings:
    """Report each pitfall, with what to do instead."""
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
