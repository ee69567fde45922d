"""Save the app's limits and scheduled tasks to the store, which remote workers cannot do themselves.

Python workers save them too, and their settings may differ from this server's. In that case the values from the Python
workers are kept.
"""

from __future__ import annotations

from msgspec.structs import replace

from relet.app import App
from relet.job.limits import ROUTINES
from relet.job.webhook import QUEUE
from relet.maintain.declarations import KEEP_NOTHING, KeptNames, declare
from relet.records.record import decode_string_list
from relet.records.workers import NO_PID
from relet.runtime.clock import HOUR
from relet.store.port.store import Store
from relet.store.port.values import DeclareResult

DECLARED_BY = "relet web"
RESTART_US = HOUR
"""How long after a Python worker has exited the server assumes that it is only restarting.

During that time, the server does not overwrite the limits and schedules that the worker has stored.
"""


def declare_as_server(store: Store, app: App) -> DeclareResult:
    """Write the app's limits and scheduled tasks to the store, as a worker does at startup.

    Values that Python workers have written from their own settings are kept.
    """
    kept = _declared_by_others(store) if _has_python_workers(store) else KEEP_NOTHING
    return declare(store, app, replace(app.settings, worker=DECLARED_BY), kept)


def _has_python_workers(store: Store) -> bool:
    """Return whether a Python worker is running or stopped recently.

    Relet's internal workers that deliver webhooks do not count, because the server runs one itself.
    """
    return any(
        row.pid != NO_PID and set(decode_string_list(row.queues)) != {QUEUE}
        for row in store.insights.sessions(RESTART_US)
    )


def _declared_by_others(store: Store) -> KeptNames:
    """Return the names of the stored limits and schedules that another process wrote, so that this server keeps them.

    Schedules are included because their stored form depends on a setting too (`max_concurrent_routines`), which may
    differ between the processes.
    """
    routines = store.insights.limit(ROUTINES, cap=1)
    return KeptNames(
        queues={
            row.name
            for row in store.insights.queues(cap=1)
            if row.limit is not None and row.limit.changed_by != DECLARED_BY
        },
        limits={ROUTINES} if routines is not None and routines.origin and routines.changed_by != DECLARED_BY else (),
        schedules={row.definition.name for row in store.insights.schedules() if row.changed_by != DECLARED_BY},
    )
