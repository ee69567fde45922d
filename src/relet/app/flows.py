"""`app.flows`: inspect durable flows and send them events, from outside the flow."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from relet.app.task import AnyTask
from relet.operations import flows
from relet.operations.python import OperationApp, iterate_items, run_operation
from relet.records.flows import FlowInfo, FlowSteps


class Flows:
    """`app.flows`: inspect durable flows, send them events, and skip their sleeps."""

    def __init__(self, app: OperationApp) -> None:
        self._app = app

    def list(
        self,
        *,
        task: AnyTask | str | None = None,
        waiting_for: str | None = None,
        finished: bool = False,
        before: UUID | str | None = None,
        limit: int = 50,
    ) -> list[FlowInfo]:
        """Return a page of the flows that are in progress or have failed permanently, newest first.

        With `finished`, return all flows. `waiting_for` selects the flows that wait for an event of that name, in which
        `*` matches any text. For the next page, pass the last id as `before`.
        """
        filters = {"task": getattr(task, "name", task), "waiting_for": waiting_for, "finished": finished}
        return [*iterate_items(self._app, flows.ls, lambda page: page.flows, before=before, limit=limit, **filters)]

    def show(self, job_id: UUID | str) -> FlowSteps:
        """Return a durable flow with its steps, and any undo steps that compensate for them. Raises NotFound."""
        return run_operation(self._app, flows.steps, id=job_id)

    def skip(self, job_id: UUID | str, step: str, *, by: str = "") -> None:
        """End a flow's sleep now, or let its wait for an event time out now.

        `step` is a label from `show`, such as "sleep[reminder]". Raises NotFound, and Refused if the step has ended, is
        of another kind, or is a wait without a timeout.
        """
        run_operation(self._app, flows.skip, by, id=job_id, step=step)

    def emit(self, event: str, value: Any = True, *, by: str = "") -> int:
        """Send an event as `app.emit` does, and record it in the audit log, for example for a manual approval.

        Returns the number of `flow.wait_for` calls that the event ended. Unlike `app.emit`, this does not use the
        transaction of an enclosing `app.bind` or Django `atomic()` block.
        """
        return run_operation(self._app, flows.emit, by, event=event, value=flows.to_event_value(event, value)).answered
