"""Test that a rollback of Django's atomic block takes back what was done in it, wherever the jobs are stored."""

from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from asgiref.sync import async_to_sync
from django.db import connections, transaction

from relet import App, Flow
from relet.errors import Refused, UsageError
from tests.app.test_django import app as app_in_djangos_database
from tests.app.test_django import project, use_database

__all__ = ["app_in_djangos_database", "project"]


@pytest.fixture
def apart(tmp_path: Path):
    use_database(ENGINE="django.db.backends.sqlite3", NAME=str(tmp_path / "django.db"))
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        yield app.open()


@pytest.fixture
def second_database(apart: App, tmp_path: Path):
    connections.settings["second"] = connections.settings["default"] | {"NAME": str(tmp_path / "second.db")}
    yield
    connections["second"].close()
    del connections["second"]
    del connections.settings["second"]


@contextmanager
def rolled_back(using: str = "default"):
    with suppress(KeyError), transaction.atomic(using):
        yield
        raise KeyError


def remind(user: int = 7) -> None: ...


def test_enqueue_waits_for_the_commit_of_another_database(apart: App):
    task = apart.task(remind)
    with rolled_back():
        task.enqueue(1)
        async_to_sync(task.aenqueue)(2)
        kept = task.options(tx=False).enqueue(3)
    with transaction.atomic():
        committed = task.enqueue(4)
        with rolled_back():
            task.enqueue(5)
        assert [job.id for job in apart.jobs.list()] == [kept.id]

    assert [job.id for job in apart.jobs.list()] == [committed.id, kept.id]


@pytest.mark.usefixtures("second_database")
@pytest.mark.parametrize(("outer", "inner"), [("default", "second"), ("second", "default")])
def test_enqueue_waits_for_the_commits_of_all_open_databases(apart: App, outer: str, inner: str):
    task = apart.task(remind)
    with rolled_back(outer), transaction.atomic(inner):
        task.enqueue(1)
    with transaction.atomic(outer):
        with transaction.atomic(inner):
            committed = task.enqueue(2)
        assert apart.jobs.list() == []

    assert [job.id for job in apart.jobs.list()] == [committed.id]


def test_duplicate_that_waited_for_the_commit_leads_to_the_first_job(apart: App):
    task = apart.task(unique="{user}")(remind)
    first = task.enqueue(7)
    with transaction.atomic():
        duplicate = task.enqueue(7)
        with pytest.raises(UsageError, match="tx=False"):
            task.options(on_conflict="raise").enqueue(7)

    assert duplicate.info().id == first.id


def test_job_that_is_refused_after_the_commit_is_a_dead_letter_and_spares_the_others(apart: App):
    task = apart.task(remind)
    task.options(idempotency_key="a").enqueue(1)
    apart.queues["closed"].close()
    with transaction.atomic():
        with pytest.raises(Refused, match="closed"):
            task.options(queue="closed").enqueue(2)
        jobs = [task.options(idempotency_key="a").enqueue(3), task.enqueue(4)]

    assert [job.state for job in jobs] == ["dead", "ready"]


def test_event_waits_for_the_commit_of_another_database(apart: App):
    @apart.task
    def order(flow: Flow) -> str:
        return flow.wait_for("paid", str, timeout="1h")

    job = order.enqueue()
    with rolled_back():
        apart.emit("paid", "rolled back")
    with transaction.atomic():
        apart.emit("paid", "committed")

    with apart.worker():
        assert job.result("30s") == "committed"


def check_cancels(app: App) -> None:
    task = app.task(unique="{user}")(remind).options(delay="1h")
    ways = [
        lambda job: job.cancel(),
        lambda job: async_to_sync(job.acancel)(),
        lambda job: app.jobs.cancel(job.id),
        lambda _: app.jobs.cancel(unique="7"),
        lambda _: app.jobs.cancel(task=task),
    ]
    job = task.enqueue(7)
    for cancel in ways:
        with rolled_back():
            assert cancel(job)
        assert (job.state, job.info().cancel_asked) == ("scheduled", None)
        with transaction.atomic():
            assert cancel(job)
            successor = task.enqueue(7)
        assert (job.state, successor.state) == ("cancelled", "scheduled")
        job = successor
    with transaction.atomic():
        new = task.enqueue(8)
        assert new.cancel()
    assert new.state == "cancelled"


def check_schedules(app: App) -> None:
    call = app.task(remind).call()
    with rolled_back():
        app.schedules.upsert("a", call, every="1h")
    assert app.schedules.list() == []
    with transaction.atomic():
        schedule = app.schedules.upsert("a", call, every="1h")
        schedule.pause("holiday")
    before = schedule.status()
    assert before.state == "paused"
    for change in (schedule.resume, schedule.disable, schedule.delete, async_to_sync(schedule.adelete)):
        with rolled_back():
            change()
        assert schedule.status().state == "paused"
    with transaction.atomic():
        assert schedule.resume()
    assert schedule.status().state != "paused"


@pytest.mark.parametrize("check", [check_cancels, check_schedules])
def test_change_follows_the_transaction_on_the_stores_database(app_in_djangos_database: App, check):
    check(app_in_djangos_database.open())


@pytest.mark.parametrize("check", [check_cancels, check_schedules])
def test_change_follows_the_transaction_on_another_database(apart: App, check):
    check(apart)


def test_routine_is_triggered_at_the_commit(apart: App):
    routine = apart.routine(cron="0 0 1 1 *")(remind)
    with rolled_back():
        routine.enqueue()
    with transaction.atomic():
        job = routine.enqueue()

    assert [run.job_id for run in apart.routines["remind"].history()] == [job.id]


def test_routine_that_is_refused_at_the_commit_spares_the_later_jobs(apart: App, caplog):
    routine = apart.routine(cron="0 0 1 1 *")(remind)
    mail = apart.task(name="mail")(lambda: None)
    routine.enqueue()
    with transaction.atomic():
        routine.enqueue()
        later = mail.enqueue()

    assert (later.state, len(apart.jobs.list())) == ("ready", 2)
    assert "its last run has not finished" in caplog.text
