"""Test cases for operations on dead letters, schedules and routines."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime

from relet import App, Flow
from relet.maintain.declarations import declare
from tests.app.work import work_off
from tests.operations.cases import OperationCase


def bury(app: App) -> str:
    """Replace all dead letters with a single new one, and return its id."""
    app.queues["wrecks"].purge()
    app.dead.delete_all(resolved=None)

    @app.task(name="sink", queue="wrecks", retry=1)
    def sink(ship: str) -> None:
        raise OSError(f"{ship} is lost")

    job = sink.enqueue("one")
    work_off(app)
    return str(job.id)


def resolved(app: App) -> str:
    """Create a single resolved dead letter, and return its id."""
    app.dead.resolve(found := bury(app))
    return found


def cause(app: App) -> str:
    """Create a dead letter whose cause is not muted, and return the key of the cause."""
    bury(app)
    (found,) = app.dead.causes()
    app.dead.unmute(found.key)
    return found.key


def muted(app: App) -> str:
    """Create a dead letter whose cause is muted, and return the key of the cause."""
    app.dead.mute(found := cause(app))
    return found


def broken_flow(app: App) -> str:
    """Create a dead flow that has a step to undo, and return its id."""
    pay, refund = app.task(name="pay")(lambda: 1), app.task(name="refund")(lambda _paid: None)

    @app.task(name="order", retry=1)
    def order(flow: Flow) -> None:
        flow.step(pay.call(), name="pay", undo=refund)
        flow.now()
        raise KeyError

    job = order.enqueue()
    work_off(app)
    return str(job.id)


def only_broken_flow(app: App) -> str:
    """Like `broken_flow`, but cancel the earlier ones that were retried, which would die again."""
    app.jobs.cancel(search="task:order", keep_steps=True)
    return broken_flow(app)


def sleeping_flow(app: App) -> str:
    """Create a flow that sleeps, and return its id."""

    @app.task(name="drip")
    def drip(flow: Flow) -> None:
        flow.sleep("30d")

    job = drip.enqueue()
    work_off(app)
    return str(job.id)


def waiting_flow(app: App) -> str:
    """Create a flow that waits for an event, and return its id. It is the only flow that does so."""

    @app.task(name="approval")
    def approval(flow: Flow) -> None:
        flow.wait_for("approved", timeout="1d")

    app.jobs.cancel(task="approval")
    job = approval.enqueue()
    work_off(app)
    return str(job.id)


DEAD = (
    OperationCase(
        "flows.extend",
        lambda app, _: app.flows.extend("2d", task="approval"),
        "flows extend 2d --task approval",
        ("POST", "/flows/extend", {"until": "2d", "task": "approval"}),
        waiting_flow,
    ),
    OperationCase(
        "flows.skip",
        lambda app, one: app.flows.skip(one, "sleep"),
        "flows skip ID sleep",
        ("POST", "/flows/ID/skip", {"step": "sleep"}),
        sleeping_flow,
    ),
    OperationCase(
        "dead.retry-from",
        lambda app, one: app.dead.retry_from(one, "now"),
        "dead retry ID --from now",
        ("POST", "/dead/ID/retry-from", {"step": "now"}),
        broken_flow,
    ),
    OperationCase(
        "dead.retry-from-matching",
        lambda app, _: app.dead.retry_all_from("now", task="order"),
        "dead retry --task order --from now --yes",
        ("POST", "/dead/retry-from", {"task": "order", "step": "now"}),
        only_broken_flow,
    ),
    OperationCase(
        "dead.undo", lambda app, one: app.dead.undo(one), "dead undo ID", ("POST", "/dead/ID/undo", {}), broken_flow
    ),
    OperationCase(
        "dead.retry",
        lambda app, one: app.dead.retry(one, patch={"ship": "two"}),
        "dead retry ID --set ship=two",
        ("POST", "/dead/ID/retry", {"patch": {"ship": "two"}}),
        bury,
    ),
    OperationCase(
        "dead.retry-matching",
        lambda app, _: app.dead.retry_all(queue="wrecks"),
        "dead retry --queue wrecks --yes",
        ("POST", "/dead/retry", {"queue": "wrecks"}),
        bury,
    ),
    OperationCase(
        "dead.resolve",
        lambda app, one: app.dead.resolve(one, note="known"),
        "dead resolve ID --notes known",
        ("POST", "/dead/ID/resolve", {"note": "known"}),
        bury,
    ),
    OperationCase(
        "dead.resolve",
        lambda app, one: app.dead.reopen(one),
        "dead resolve ID --reopen",
        ("POST", "/dead/ID/resolve", {"resolved": False}),
        resolved,
    ),
    OperationCase(
        "dead.resolve-matching",
        lambda app, _: app.dead.resolve_all(error="is lost"),
        "dead resolve --error 'is lost' --yes",
        ("POST", "/dead/resolve", {"error": "is lost"}),
        bury,
    ),
    OperationCase("dead.delete", lambda app, one: app.dead.delete(one), "dead rm ID", ("DELETE", "/dead/ID", {}), bury),
    OperationCase(
        "dead.delete-matching",
        lambda app, _: app.dead.delete_all(resolved=True),
        "dead rm --all --resolved --yes",
        ("POST", "/dead/delete", {"all": True, "resolved": True}),
        resolved,
    ),
    OperationCase(
        "dead.mute",
        lambda app, key: app.dead.mute(key, note="known"),
        "dead mute ID --notes known",
        ("POST", "/dead/mute", {"causes": ["ID"], "note": "known"}),
        cause,
    ),
    OperationCase(
        "dead.unmute",
        lambda app, key: app.dead.unmute(key),
        "dead unmute ID",
        ("POST", "/dead/unmute", {"causes": ["ID"]}),
        muted,
    ),
)


def hourly(app: App) -> str:
    """Create the schedule `hourly`, enabled, not paused and without any run."""
    app.queues["default"].purge()
    if any(one.name == "hourly" for one in app.schedules):
        app.schedules["hourly"].delete()
    app.schedules.upsert_by_name("hourly", "report", {"n": 1}, every="1h")
    return ""


def paused(app: App) -> str:
    """Create the schedule `hourly`, both paused and disabled."""
    hourly(app)
    app.schedules["hourly"].pause()
    app.schedules["hourly"].disable()
    return ""


SCHEDULES = (
    OperationCase(
        "schedules.put",
        lambda app, _: app.schedules.upsert_by_name("hourly", "report", {"n": 2}, every="2h"),
        "schedules upsert hourly report n=2 --every 2h --by-name",
        ("PUT", "/schedules/hourly", {"task": "report", "args": {"n": 2}, "every": "2h"}),
        hourly,
    ),
    OperationCase(
        "schedules.trigger",
        lambda app, _: app.schedules["hourly"].trigger(),
        "schedules trigger hourly",
        ("POST", "/schedules/hourly/trigger", {}),
        hourly,
    ),
    OperationCase(
        "schedules.pause",
        lambda app, _: app.schedules["hourly"].pause("night"),
        "schedules pause hourly --reason night",
        ("POST", "/schedules/hourly/pause", {"reason": "night"}),
        hourly,
    ),
    OperationCase(
        "schedules.resume",
        lambda app, _: app.schedules["hourly"].resume(),
        "schedules resume hourly",
        ("POST", "/schedules/hourly/resume", {}),
        paused,
    ),
    OperationCase(
        "schedules.disable",
        lambda app, _: app.schedules["hourly"].disable("enough"),
        "schedules disable hourly --reason enough",
        ("POST", "/schedules/hourly/disable", {"reason": "enough"}),
        hourly,
    ),
    OperationCase(
        "schedules.enable",
        lambda app, _: app.schedules["hourly"].enable(),
        "schedules enable hourly",
        ("POST", "/schedules/hourly/enable", {}),
        paused,
    ),
    OperationCase(
        "schedules.delete",
        lambda app, _: app.schedules["hourly"].delete(),
        "schedules delete hourly --yes",
        ("DELETE", "/schedules/hourly", {}),
        hourly,
    ),
)


def routine(app: App) -> str:
    """Declare a new routine in the store as a worker would, and return its name."""
    name = f"yearly-{app.ids.job().hex()}"
    app.routine(name=name, cron="0 0 1 1 *")(lambda: None)
    with app._shared_store.use() as store:
        declare(store, app, app.settings)
    return name


def held_routine(app: App) -> str:
    """Declare a new routine that is both paused and disabled, and return its name."""
    app.routines[name := routine(app)].pause()
    app.routines[name].disable()
    return name


def _plain(verb: str, before: Callable[[App], str]) -> OperationCase:
    """Build the test case for an operation whose only argument is the name of a routine."""
    return OperationCase(
        f"routines.{verb}",
        lambda app, name: getattr(app.routines[name], verb)(),
        f"routines {verb} ID",
        ("POST", f"/routines/ID/{verb}", {}),
        before,
    )


START, END = datetime(2020, 1, 1, tzinfo=UTC), datetime(2020, 2, 1, tzinfo=UTC)

ROUTINES = (
    *(_plain(verb, routine) for verb in ("trigger", "pause", "disable")),
    *(_plain(verb, held_routine) for verb in ("resume", "enable")),
    _plain("delete", routine)._replace(command="routines delete ID --yes", request=("DELETE", "/routines/ID", {})),
    OperationCase(
        "routines.backfill",
        lambda app, name: app.routines[name].backfill(START, END),
        f"routines backfill ID {START.isoformat()} {END.isoformat()} --yes",
        ("POST", "/routines/ID/backfill", {"start": START.isoformat(), "end": END.isoformat()}),
        routine,
    ),
)
