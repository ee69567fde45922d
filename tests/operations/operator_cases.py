"""Test cases for bulk operations and for operations on customers, order keys, workers, schedules and tokens."""

from __future__ import annotations

from uuid import UUID

from relet import App
from relet.clock import Ids, SystemClock
from relet.rules.retention import Retention
from relet.store.port.values import SessionInfo
from relet.testing.manual_worker import ManualWorker
from tests.app.work import work_off
from tests.operations.cases import OperationCase
from tests.operations.dead_and_schedule_cases import END, START, bury, cause
from tests.operations.job_cases import enqueued
from tests.support.units import DAY


def only_one(app: App) -> str:
    """Replace all jobs in the queue `mail` with a single ready job, and return its id."""
    app.queues["mail"].purge()
    app.jobs.delete_all(queue="mail")
    return enqueued(app)


def only_ended(app: App) -> str:
    """Replace all jobs in the queue `mail` with a single cancelled job, and return its id."""
    app.cancel(job_id := only_one(app))
    return job_id


def session(app: App) -> str:
    """Open a worker session that holds the only running job, and return the session id."""
    app.jobs.release_all(queue="hung")
    app.queues["hung"].purge()
    app.task(name="hang", queue="hung")(lambda: None).enqueue()
    hand = ManualWorker(app.open_store, Ids().session(), app.tasks, SystemClock(), 90_000_000, ())
    hand.claim(("hang",))
    hand.close()
    return str(UUID(bytes=hand.session_id))


def running(app: App) -> str:
    """Create a single running job and return its id."""
    session(app)
    return str(app.jobs.list(state="running")[0].id)


def blocked(app: App) -> str:
    """Create an order key whose first job is dead, and return the key."""

    @app.task(name="post", retry=1)
    def post() -> None:
        raise OSError("refused")

    post.options(order=(key := f"account:{app.ids.job().hex()}")).enqueue()
    work_off(app)
    return key


def bulk_action(app: App) -> str:
    """Run a bulk action to completion and return its id."""
    only_one(app)
    return str(app.bulk.start("cancel", queue="mail").id)


def bulk_under_way(app: App) -> str:
    """Store a bulk action without running any of its steps, and return its id."""
    bulk_action(app)
    with app._shared_store.use() as store:
        store.begin_bulk(action_id := app.ids.job(), store.insights.bulk_actions(1)[0].request, "ann")
    return str(UUID(bytes=action_id))


def standby(app: App) -> str:
    """Open the session of a standby worker and return its id."""
    info = SessionInfo(Ids().session(), "second", "test", 1, (), (), seat="mailer")
    with app._shared_store.use() as store:
        store.open_session(info, 90_000_000)
    return str(UUID(bytes=info.id))


def retired(app: App) -> str:
    """Record the retention of a worker that has exited, and return its name."""
    session_id = Ids().session()
    info = SessionInfo(session_id, session_id.hex(), "test", 1, (session_id.hex(),), (), retention=Retention(DAY))
    with app._shared_store.use() as store:
        store.open_session(info, 90_000_000)
        store.end_session(session_id, "drained")
    return info.worker


def yearly(app: App) -> str:
    """Create a yearly schedule that has never run, and return its name."""
    name = f"yearly-{app.ids.job().hex()}"
    app.schedules.upsert_by_name(name, "report", {}, cron="0 0 1 1 *")
    return name


MAIL = {"queue": "mail"}

OPERATING = (
    OperationCase(
        "jobs.delete-matching",
        lambda app, _: app.jobs.delete_all(queue="mail"),
        "jobs rm --queue mail --yes",
        ("POST", "/jobs/delete", MAIL),
        only_ended,
    ),
    OperationCase(
        "jobs.run-again-matching",
        lambda app, _: app.jobs.again_all(queue="mail"),
        "jobs again --queue mail --yes",
        ("POST", "/jobs/again", MAIL),
        only_ended,
    ),
    OperationCase(
        "jobs.retry-matching",
        lambda app, _: app.jobs.retry_all(queue="wrecks"),
        "jobs retry --queue wrecks --yes",
        ("POST", "/jobs/retry", {"queue": "wrecks"}),
        bury,
    ),
    OperationCase(
        "jobs.prioritize-matching",
        lambda app, _: app.jobs.prioritize_all("high", queue="mail"),
        "jobs prioritize --queue mail --to high --yes",
        ("POST", "/jobs/prioritize", {**MAIL, "priority": "high"}),
        only_one,
    ),
    OperationCase(
        "jobs.snooze-matching",
        lambda app, _: app.jobs.snooze_all("2h", queue="mail"),
        "jobs snooze --queue mail --due 2h --yes",
        ("POST", "/jobs/snooze", {**MAIL, "due": "2h"}),
        only_one,
    ),
    OperationCase(
        "jobs.release",
        lambda app, one: app.jobs.release(one),
        "jobs release ID",
        ("POST", "/jobs/ID/release", {}),
        running,
    ),
    OperationCase(
        "jobs.release-matching",
        lambda app, _: app.jobs.release_all(queue="hung"),
        "jobs release --queue hung --yes",
        ("POST", "/jobs/release", {"queue": "hung"}),
        running,
    ),
    OperationCase(
        "bulk.start",
        lambda app, _: app.bulk.start("cancel", queue="mail"),
        "bulk start cancel --queue mail --yes",
        ("POST", "/bulk", {**MAIL, "verb": "cancel"}),
        only_one,
    ),
    OperationCase(
        "bulk.stop", lambda app, one: app.bulk.stop(one), "bulk stop ID", ("POST", "/bulk/ID/stop", {}), bulk_under_way
    ),
    OperationCase(
        "bulk.undo", lambda app, one: app.bulk.undo(one), "bulk undo ID", ("POST", "/bulk/ID/undo", {}), bulk_action
    ),
    OperationCase(
        "customers.hold",
        lambda app, _: app.customers.hold("acme", reason="unpaid"),
        "customers pause acme --reason unpaid",
        ("POST", "/customers/hold", {"value": "acme", "reason": "unpaid"}),
    ),
    OperationCase(
        "customers.resume",
        lambda app, one: app.customers.resume(one),
        "customers resume ID",
        ("POST", "/customers/resume", {"value": "ID"}),
        lambda app: app.customers.hold("acme").value,
    ),
    OperationCase(
        "customers.erase",
        lambda app, _: app.customers.erase("acme"),
        "customers erase acme --yes",
        ("POST", "/customers/erase", {"value": "acme"}),
        lambda app: app.enqueue_by_name("send", {}, tags={"tenant": "acme"}) and "",
    ),
    OperationCase(
        "views.save",
        lambda app, _: app.views.save("mine", "state:dead"),
        "views save mine state:dead",
        ("PUT", "/views/mine", {"query": "state:dead"}),
    ),
    OperationCase(
        "views.delete",
        lambda app, one: app.views.delete(one),
        "views rm ID",
        ("DELETE", "/views/ID", {}),
        lambda app: app.views.save("mine", "state:dead").name,
    ),
    OperationCase(
        "flows.emit",
        lambda app, _: app.flows.emit("paid", 3),
        "flows emit paid 3",
        ("POST", "/events/paid", {"value": 3}),
    ),
    OperationCase(
        "dead.note",
        lambda app, key: app.dead.note(key, "known"),
        "dead note ID known",
        ("POST", "/dead/causes/ID/note", {"note": "known"}),
        cause,
    ),
    OperationCase(
        "queues.unshare",
        lambda app, _: app.queues["mail"].unshare("gold"),
        "queues unshare mail gold",
        ("POST", "/queues/mail/unshare", {"tenant": "gold"}),
        lambda app: app.queues["mail"].share("gold", 3) or "",
    ),
    OperationCase(
        "workers.drain",
        lambda app, one: app.workers.drain(one),
        "workers drain ID",
        ("POST", "/workers/ID/drain", {}),
        session,
    ),
    OperationCase(
        "workers.stop",
        lambda app, one: app.workers.stop(one),
        "workers stop ID",
        ("POST", "/workers/ID/stop", {}),
        session,
    ),
    OperationCase(
        "workers.promote",
        lambda app, one: app.workers.promote(one),
        "workers promote ID",
        ("POST", "/workers/ID/promote", {}),
        standby,
    ),
    OperationCase(
        "workers.forget",
        lambda app, one: app.workers.forget(one),
        "workers forget ID",
        ("POST", "/workers/ID/forget", {}),
        retired,
    ),
    OperationCase("leases.recover", lambda app, _: app.recover(), "recover", ("POST", "/leases/recover", {})),
    OperationCase(
        "schedules.backfill",
        lambda app, name: app.schedules[name].backfill(START, END),
        f"schedules backfill ID {START.isoformat()} {END.isoformat()} --yes",
        ("POST", "/schedules/ID/backfill", {"start": START.isoformat(), "end": END.isoformat()}),
        yearly,
    ),
    OperationCase(
        "lines.retry",
        lambda app, key: app.lines[key].retry(),
        "lines retry ID",
        ("POST", "/lines/ID/retry", {}),
        blocked,
    ),
    OperationCase(
        "lines.skip", lambda app, key: app.lines[key].skip(), "lines skip ID", ("POST", "/lines/ID/skip", {}), blocked
    ),
    OperationCase(
        "lines.release",
        lambda app, key: app.lines[key].release(),
        "lines release ID",
        ("POST", "/lines/ID/release", {}),
        blocked,
    ),
    OperationCase(
        "tokens.add", lambda app, _: app.tokens.add("ci"), "tokens add ci", ("POST", "/tokens", {"name": "ci"})
    ),
    OperationCase(
        "tokens.revoke",
        lambda app, one: app.tokens.revoke(one),
        "tokens revoke ID",
        ("DELETE", "/tokens/ID", {}),
        lambda app: app.tokens.add("ci").id,
    ),
)
