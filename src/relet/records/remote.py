"""Find out which tasks run on remote workers, which connect over HTTP.

When such a task's jobs are stuck, Relet must not advise the user to start `relet worker`.
"""

from __future__ import annotations

from collections.abc import Mapping
from shlex import quote
from typing import Any

from relet.records.record import decode_string_list
from relet.records.workers import NO_PID
from relet.runtime.clock import DAY
from relet.store.port.insights import Insights

RECENT_SESSIONS_US = 7 * DAY


class RemoteTasks:
    """The names of the tasks that run on remote workers, which connect over HTTP. Use it as `name in remote_tasks`.

    If this process has a task's definition (passed in `declared`), the option `executor="remote"` decides. Otherwise,
    the task counts as remote if the latest worker to serve it was a remote worker.
    """

    def __init__(self, insights: Insights, declared: Mapping[str, Any] | None = None) -> None:
        self._insights = insights
        self._declared: Mapping[str, Any] = declared or {}
        self._seen: dict[str, bool] | None = None

    def __contains__(self, task: str) -> bool:
        if task in self._declared:
            return bool(self._declared[task]._spec.executor == "remote")
        if self._seen is None:
            rows = reversed(self._insights.sessions(RECENT_SESSIONS_US))
            self._seen = {name: row.pid == NO_PID for row in rows for name in decode_string_list(row.tasks)}
        return self._seen.get(task, False)

    def remedy(self, queue: str) -> str:
        """Return advice on which worker to start for a queue that has none.

        A remote worker is suggested if the queue's first job needs one, and `relet worker` otherwise.
        """
        for _, task, *_ in self._insights.queue_head(queue, 1):
            if task in self:
                return f"start a remote worker for {task}"
        return f"relet worker -q {quote(queue)}"
