"""Operations that report the health of queues and workers, and how many workers are needed."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from relet.formats.duration import to_us
from relet.operations.demand import DemandSnapshot
from relet.operations.doctor.examine import check_host, check_store, run_checklist, summarize_findings
from relet.operations.doctor.health import health_of, uptimes
from relet.operations.doctor.tasks import check_customers, check_pools, check_secrets_in_keys, check_timeouts
from relet.operations.operation import Input, Invocation, query
from relet.operations.problems.snapshot import Snapshot, databases_of, read_snapshot
from relet.records.health import Health, ScaleHint, Uptimes
from relet.records.queues import CAP
from relet.records.status import Checkup, Finding
from relet.rules.monitoring.uptime import OBJECTIVE


class AskScale(Input):
    """The queue and the target wait time for which to estimate the number of workers."""

    queue: str = ""
    """The queue's name. An empty name means all queues."""
    within: str = "30s"
    """The longest time that a ready job should wait."""
    slots: Annotated[int, msgspec.Meta(ge=0, le=100_000)] = 0
    """The number of jobs that each worker runs at once. With 0, the mean of the current workers is used."""


class AskUptime(Input):
    """The uptime objective to measure against."""

    objective: Annotated[float, msgspec.Meta(gt=0, lt=100)] = OBJECTIVE
    """The percentage of time in which a queue should have a functioning worker."""


@query("health.show", "/health", shared=True)
def show(call: Invocation, _params: Input) -> Health:
    """Show the health of queues and workers, the reasons for any problems, and the recent uptime."""
    return health_of(call.store, call.app.settings.health_rules)


@query("health.uptime", "/uptime", shared=True)
def uptime(call: Invocation, params: AskUptime) -> Uptimes:
    """Show each queue's uptime for the last day, week and month.

    Uptime is the time in which the queue had a worker. The result also says how much more downtime the uptime objective
    allows.
    """
    return uptimes(call.store, params.objective)


class AskDoctor(Input):
    """The set of checks to run."""

    checklist: Literal["", "daily", "weekly", "monthly"] = ""
    """A periodic checklist to run instead of the usual checks."""


@query("health.doctor", "/doctor", shared=True)
def doctor(call: Invocation, params: AskDoctor) -> Checkup:
    """Check this server, its store and the jobs, and list problems with suggested fixes."""
    settings = call.app.settings
    clock = call.app.clock
    if params.checklist:
        return summarize_findings([*run_checklist(params.checklist, call.store, settings, clock)], settings)
    return summarize_findings(findings(call), settings)


def findings(call: Invocation, snapshot: Snapshot | None = None) -> list[Finding]:
    """Run the checks of this server, its tasks and its store. To save queries, pass a `snapshot` that was just read."""
    settings = call.app.settings
    clock = call.app.clock
    databases = databases_of(call.app.tasks)
    snapshot = snapshot or read_snapshot(
        call.store, settings.url, schedules=CAP, alert_after_us=settings.alert_after_us, databases=databases
    )
    return [
        *check_host(settings, clock),
        *check_timeouts(call.app.tasks),
        *check_secrets_in_keys(call.app.tasks),
        *check_customers(call.app.tasks),
        *check_pools(databases, settings.slots),
        *check_store(call.store, settings, clock, snapshot, call.loaded_tasks),
    ]


@query("health.scale", "/scale", shared=True)
def scale(call: Invocation, params: AskScale) -> ScaleHint:
    """Show how many workers a queue needs, for an autoscaler such as KEDA."""
    snapshot = DemandSnapshot.of(call.store, call.app._declared_schedules.values())
    return snapshot.hint(params.queue, to_us(params.within, name="within"), params.slots)
