"""Save the app's limits and scheduled tasks to the store, which remote workers cannot do themselves.

Python workers save them too, and their settings may differ from this server's. In that case the values from the Python
workers are kept.
"""

from __future__ import annotations

from msgspec.structs import replace

from relet.app import App
from relet.job.stored_texts import DECLARED_BY_WEB
from relet.maintain.declarations import KEEP_NOTHING, KeptNames, declare
from relet.records.workers import NO_PID
from relet.rules.limits.limits import ROUTINES
from relet.runtime.clock import HOUR
from relet.store.port.store import Store
from relet.store.port.values import DeclareResult

RESTART_US = HOUR
"""How long after a worker exits the web server still expects it to restart.

Python workers and the web server both save the app's limits and schedules to the database. During this time, the server
does not overwrite the values that the worker saved.
"""


def declare_as_server(store: Store, app: App) -> DeclareResult:
    """Save the app's limits and scheduled tasks to the store. This is the web server's version of `declare`.

    Python workers save the same data at startup. Any values that they saved from their own settings are kept.
    """
    kept = _declared_by_others(store) if _has_python_workers(store) else KEEP_NOTHING
    return declare(store, app, replace(app.settings, worker=DECLARED_BY_WEB), kept)


def _has_python_workers(store: Store) -> bool:
    """Return whether a Python worker is running or stopped recently.

    Relet's internal workers that deliver webhooks do not count, because the server runs one itself.
    """
    return any(row.pid != NO_PID and not row.sends_only for row in store.insights.sessions(RESTART_US))


def _declared_by_others(store: Store) -> KeptNames:
    """Return the names of the limits and schedules that this HTTP server must not overwrite.

    Another process saved them, and its settings may differ from the server's. Schedules are included because the
    setting `max_concurrent_routines` affects them.
    """
    routines = store.insights.limit(ROUTINES, cap=1)
    return KeptNames(
        queues={
            row.name
            for row in store.insights.queues(cap=1)
            if row.limit is not None and row.limit.changed_by != DECLARED_BY_WEB
        },
        limits={ROUTINES}
        if routines is not None and routines.origin and routines.changed_by != DECLARED_BY_WEB
        else (),
        schedules={row.definition.name for row in store.insights.schedules() if row.changed_by != DECLARED_BY_WEB},
    )
