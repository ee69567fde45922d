"""Administration of many jobs at once: bulk actions (`app.bulk`), per-customer pauses and throttles (`app.customers`),
and the dashboard's saved views (`app.views`).
"""

from __future__ import annotations

from datetime import datetime
from typing import Unpack
from uuid import UUID

from relet.app.base import AdminNamespace, reject_empty_filters
from relet.app.jobs import JobConditions, filter_arguments
from relet.job.duration import Duration
from relet.job.priority import Priority
from relet.operations import bulk_actions, customers, views
from relet.operations.bulk_changes import BulkKindName
from relet.operations.python import run_operation
from relet.records.admin import BulkAction, BulkJob, BulkPreview, CustomerInfo, HoldInfo, SavedView


class BulkActions(AdminNamespace):
    """`app.bulk`: apply one change to all matching jobs, with progress and an undo."""

    def preview(self, verb: BulkKindName, **query: Unpack[JobConditions]) -> BulkPreview:
        """Show what a bulk action such as "cancel" would do, without changing any job.

        The result has the number of jobs that the action would change, and three of them as examples.
        """
        reject_empty_filters("app.bulk", query)
        return run_operation(
            self._app, bulk_actions.preview, verb=verb, due="now", priority=0, **filter_arguments(query)
        )

    def start(
        self,
        verb: BulkKindName,
        *,
        due: datetime | Duration | None = None,
        priority: Priority | None = None,
        note: str = "",
        by: str = "",
        **query: Unpack[JobConditions],
    ) -> BulkAction:
        """Start a bulk action, which applies one change to all jobs that match the filters.

        - `verb`: the change to make: "cancel", "snooze", "prioritize", "retry", "resolve", "reopen", "delete", or
          "again" (enqueue a copy).
        - `due`: for "snooze", the jobs' new start time, as a datetime or a duration from now.
        - `priority`: for "prioritize", the jobs' new priority.
        - `note`: the reason for the action.

        The call changes jobs for up to a second, and workers do the rest in the background. Raises UsageError without a
        filter.
        """
        reject_empty_filters("app.bulk", query)
        return run_operation(
            self._app,
            bulk_actions.start,
            by,
            verb=verb,
            due=due,
            priority=priority,
            note=note,
            **filter_arguments(query),
        )

    def get(self, action_id: UUID | str) -> BulkAction:
        """Return the progress of a bulk action. Raises NotFound if no bulk action has this id."""
        return run_operation(self._app, bulk_actions.show, id=action_id)

    def jobs(
        self, action_id: UUID | str, outcome: str = "done", *, after: UUID | str | None = None, limit: int = 50
    ) -> list[BulkJob]:
        """Return a page of the jobs that a bulk action selected, filtered by what the action did to them.

        `outcome` is "pending", "done", "skipped", "undone" or "kept". "kept" means that you undid the bulk action, but
        the change to this job could not be reversed.

        Raises NotFound if the bulk action does not exist.
        """
        return run_operation(self._app, bulk_actions.jobs, id=action_id, outcome=outcome, after=after, limit=limit).jobs

    def stop(self, action_id: UUID | str, *, by: str = "") -> BulkAction:
        """Stop a bulk action after the chunk of jobs that it is changing now.

        Raises NotFound if the bulk action does not exist, and Refused if the action is not running.
        """
        return run_operation(self._app, bulk_actions.stop, by, id=action_id)

    def undo(self, action_id: UUID | str, *, by: str = "") -> BulkAction:
        """Undo a bulk action. Jobs that it cancelled are enqueued again as copies. Deleted flows are not restored.

        Raises NotFound if the bulk action does not exist, and Refused if the action was already undone.
        """
        return run_operation(self._app, bulk_actions.undo, by, id=action_id)

    def list(self, limit: int = 20) -> list[BulkAction]:
        """List the most recent bulk actions."""
        return run_operation(self._app, bulk_actions.ls, limit=limit).actions


class Customers(AdminNamespace):
    """`app.customers`: inspect, pause and throttle jobs by customer.

    In each method, the parameter `field` names the part of a job that identifies its customer:

    - "tenant": the job's tenant, which the task option `fair_by` sets.
    - "customer": the tenant if the job has one, or else an argument such as `customer_id`.
    - A path such as "args.shop.id": the value of that task argument.
    """

    def hold(
        self,
        value: str,
        *,
        field: str = "customer",
        rate: str | None = None,
        until: datetime | Duration | None = None,
        reason: str = "",
        by: str = "",
    ) -> HoldInfo:
        """Pause or throttle one customer's jobs in all queues. Running jobs continue.

        - `value`: the customer's id.
        - `field`: the part of each job to compare with `value`. Pass "tenant", or a task argument such as
          "args.shop.id". The default, "customer", means the job's tenant, or else an argument such as `customer_id`.
        - `rate`: how often the customer's jobs may start, such as "10/min". By default, none may start.
        - `until`: when to resume automatically, as a datetime or a duration from now.
        """
        return run_operation(
            self._app, customers.hold, by, value=value, field=field, rate=rate, until=until, reason=reason
        )

    def resume(self, value: str, *, field: str = "customer", by: str = "") -> None:
        """End a customer's pause or throttle. Raises NotFound if there is none."""
        run_operation(self._app, customers.resume, by, value=value, field=field)

    def holds(self) -> list[HoldInfo]:
        """List the customers that are paused or throttled."""
        return run_operation(self._app, customers.holds).holds

    def list(
        self, field: str = "customer", *, since: datetime | Duration = "24h", limit: int = 50
    ) -> list[CustomerInfo]:
        """List each customer's costs and number of waiting, running and dead jobs.

        Only the newest 2,000 jobs of each state are counted.
        """
        return run_operation(self._app, customers.ls, field=field, since=since, limit=limit).customers


class Views(AdminNamespace):
    """`app.views`: the dashboard's saved job searches, which are called views."""

    def save(self, name: str, query: str, *, by: str = "") -> SavedView:
        """Save a query for the dashboard's search bar under a name. It replaces any saved query of that name."""
        return run_operation(self._app, views.save, by, name=name, query=query)

    def delete(self, name: str, *, by: str = "") -> None:
        """Delete a saved dashboard search (a view). Raises NotFound if none has this name."""
        run_operation(self._app, views.delete, by, name=name)

    def list(self) -> list[SavedView]:
        """List the saved dashboard searches (views), sorted by name."""
        return run_operation(self._app, views.ls).views
