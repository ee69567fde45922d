"""`app.flows`: inspect durable flows and send them events, from outside the flow."""

from __future__ import annotations

from datetime import datetime
from typing import Any
from uuid import UUID

from relet.app.tasks.task import AnyTask
from relet.formats.duration import Duration
from relet.operations import flows
from relet.operations.python import OperationApp, iterate_items, run_operation
from relet.records.flows import FlowInfo, FlowSteps


class Flows:
    """Use `app.flows` to inspect durable workflows (flows), send them events, and shorten or extend their waits."""

    def __init__(self, app: OperationApp) -> None:
        self._app = app

    def list(
        self,
        *,
        task: AnyTask | str | None = None,
        waiting_for: str | None = None,
        search: str | None = None,
        finished: bool = False,
        before: UUID | str | None = None,
        limit: int = 50,
    ) -> list[FlowInfo]:
        """Return a page of the flows (durable workflows) that are in progress or have failed permanently, newest first.

        Child flows are listed only if you pass `task`, `waiting_for` or `search`.

        - `task`: only the flows of this task.
        - `waiting_for`: only flows that wait for an event with this name. `*` matches any text, as in "approved:*".
        - `search`: only flows that match this search, as in `app.jobs.list`.
        - `finished`: if True, include the finished flows too.
        - `before`: to get the next page, pass the last id of the previous page.
        - `limit`: the page size, 50 by default.
        """
        filters = {
            "task": getattr(task, "name", task),
            "waiting_for": waiting_for,
            "search": search,
            "finished": finished,
        }
        return [*iterate_items(self._app, flows.ls, lambda page: page.flows, before=before, limit=limit, **filters)]

    def show(self, job_id: UUID | str) -> FlowSteps:
        """Return the status of a flow and all its steps, including any `undo` tasks that have run.

        Raises NotFound if the job does not exist.
        """
        return run_operation(self._app, flows.steps, id=job_id)

    def skip(self, job_id: UUID | str, step: str, *, by: str = "") -> None:
        """Wake a waiting flow early: end its `flow.sleep`, or make its `flow.wait_for` time out now.

        `step` says which sleep or wait to end. Pass its label as `app.flows.show` lists it. For example, the label of
        `flow.sleep("1d", key="reminder")` is "sleep[reminder]".

        Raises Refused unless the flow still waits in that step, and the step is a sleep or a wait with a timeout.
        Raises NotFound if the flow does not exist, or has no step with this label.
        """
        run_operation(self._app, flows.skip, by, id=job_id, step=step)

    def extend(self, until: datetime | Duration, *, task: AnyTask | str | None = None, by: str = "") -> int:
        """Give the flows that wait for an event more time, and return the number of flows that now wait longer.

        No open `flow.wait_for`, `flow.first` or `flow.each` then times out before `until`, which is a datetime or a
        duration from now. That includes a wait whose timeout has passed while no worker ran, so a late event still
        counts. `task` selects the flows of one task.

        This never shortens a wait. It does not move sleeps, deadlines, the `expires` of child jobs, skipped waits, or
        waits that begin later.
        """
        return run_operation(self._app, flows.extend, by, until=until, task=getattr(task, "name", task)).done

    def emit(self, event: str, value: Any = True, *, by: str = "") -> int:
        """Send an event, such as a manual approval, to the flows that wait for it, and record it in the audit log.

        Returns the number of waiting `flow.wait_for` calls that received the event.

        Unlike `app.emit`, this never joins your database transaction. An event that you send inside Django's `atomic()`
        stays sent even if you roll back. The same holds for a transaction that you have passed to `app.bind`.
        """
        return run_operation(self._app, flows.emit, by, event=event, value=flows.to_event_value(event, value)).answered
