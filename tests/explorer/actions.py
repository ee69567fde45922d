"""List what an operator can do."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from relet import App
from relet.operations import jobs, queues
from relet.operations.python import run_and_collect, run_operation
from tests.explorer.history import PENDING, UNFINISHED
from tests.explorer.tasks import RATE
from tests.support.units import SECOND

SCHEDULE = "schedule"
_DEAD = ("dead",)
_FINISHED = ("succeeded", "cancelled")


class Action(NamedTuple):
    perform: Callable[..., object]
    states: tuple[str, ...] = ()
    """The states of a suitable job, whose id `perform` gets after the app. Empty if the action needs no job."""
    discards: bool = False
    """Whether the action can keep an accepted call from ever running."""


def _backfill(app: App) -> None:
    now = datetime.fromtimestamp(app.clock.now() / SECOND, UTC)
    app.schedules[SCHEDULE].backfill(now - timedelta(minutes=25), now)


def _bulk_and_undo(app: App, verb: str, **options: object) -> None:
    app.bulk.undo(app.bulk.start(verb, queue="default", **options).id)


def _keep_steps(app: App, job_id: UUID) -> list[UUID]:
    """Cancel a job with `keep_steps`, and return all the jobs that this has cancelled."""
    changes = run_and_collect(app, jobs.cancel_many, ids=[job_id], keep_steps=True)
    return [UUID(change.id) for change in changes if change.done]


def _purge(app: App) -> object:
    return run_operation(app, queues.purge, None, name="default", undo_steps=True)


def _drain_and_resume(app: App) -> None:
    app.queues["default"].drain()
    app.queues["default"].resume()


ACTIONS = {
    # One job
    "cancel": Action(lambda app, job: app.job(job).cancel(), UNFINISHED, discards=True),
    "cancel in transaction": Action(lambda app, job, tx: app.job(job).cancel(tx=tx), UNFINISHED, discards=True),
    "keep steps": Action(_keep_steps, UNFINISHED, discards=True),
    "snooze": Action(lambda app, job: app.jobs.snooze(job, "5m"), PENDING),
    "hurry": Action(lambda app, job: app.jobs.snooze(job), PENDING),
    "prioritize": Action(lambda app, job: app.jobs.prioritize(job, "high"), PENDING),
    "release": Action(lambda app, job: app.jobs.release(job), ("running",)),
    "retry": Action(lambda app, job: app.dead.retry(job), _DEAD),
    "restore": Action(lambda app, job: app.dead.retry(job, dependents=True), _DEAD),
    "resolve dead": Action(lambda app, job: app.dead.resolve(job), _DEAD, discards=True),
    "undo": Action(lambda app, job: app.dead.undo(job), _DEAD, discards=True),
    "delete dead": Action(lambda app, job: app.dead.delete(job), _DEAD, discards=True),
    "delete": Action(lambda app, job: app.jobs.delete(job), _FINISHED),
    "again": Action(lambda app, job: app.jobs.again(job), _FINISHED),
    # Many jobs
    "cancel all": Action(lambda app: app.jobs.cancel(args={"customer": "ann"}, undo_steps=True), discards=True),
    "retry all": Action(lambda app: app.dead.retry_all(dependents=True)),
    "purge": Action(_purge, discards=True),
    "bulk cancel": Action(lambda app: _bulk_and_undo(app, "cancel", undo_steps=True), discards=True),
    "bulk snooze": Action(lambda app: _bulk_and_undo(app, "snooze", due="5m")),
    "bulk prioritize": Action(lambda app: _bulk_and_undo(app, "prioritize", priority="high")),
    "bulk retry": Action(lambda app: app.bulk.start("retry", queue="default", dependents=True)),
    "bulk delete": Action(lambda app: app.bulk.start("delete", queue="default"), discards=True),
    # The queue and its customers
    "pause": Action(lambda app: app.queues["default"].pause(until="5m")),
    "resume": Action(lambda app: app.queues["default"].resume()),
    "drain": Action(_drain_and_resume),
    "limit queue": Action(lambda app: app.queues["default"].limit(concurrency=2)),
    "rate queue": Action(lambda app: app.queues["default"].limit(rate=RATE)),
    "share": Action(lambda app: app.queues["default"].share("ann", 3)),
    "hold customer": Action(lambda app: app.customers.hold("ann", field="args.customer", until="5m")),
    "throttle customer": Action(lambda app: app.customers.hold("ann", field="args.customer", rate=RATE)),
    "resume customer": Action(lambda app: app.customers.resume("ann", field="args.customer")),
    # Limits
    "raise limit": Action(lambda app: app.limits["customer"].set(concurrency=2)),
    "lower limit": Action(lambda app: app.limits["overall"].set(concurrency=1)),
    "pause limit": Action(lambda app: app.limits["customer"].pause(until="5m")),
    "pause key": Action(lambda app: app.limits["customer"].pause("ann", until="5m")),
    "resume limit": Action(lambda app: app.limits["customer"].resume()),
    "lower rate": Action(lambda app: app.limits["rated"].set(rate="1/5m")),
    "pause rate": Action(lambda app: app.limits["rated"].pause("ann", until="5m")),
    "resume rate": Action(lambda app: app.limits["rated"].resume("ann")),
    # Order keys
    "skip line": Action(lambda app: app.lines["a"].skip(), discards=True),
    "retry line": Action(lambda app: app.lines["a"].retry()),
    "release line": Action(lambda app: app.lines["a"].release()),
    # The schedule
    "trigger": Action(lambda app: app.schedules[SCHEDULE].trigger()),
    "backfill": Action(_backfill),
    "pause schedule": Action(lambda app: app.schedules[SCHEDULE].pause()),
    "resume schedule": Action(lambda app: app.schedules[SCHEDULE].resume()),
}
DISCARDING = tuple(name for name, action in ACTIONS.items() if action.discards)
