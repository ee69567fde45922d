"""Test a settle that fails because the store refuses to make a dependent job ready.

The worker reports it and continues.
"""

import sqlite3
from contextlib import closing

import psycopg
import pytest

from relet import App, Context
from relet.settings import Settings
from tests.support.waiting import until

REFUSE = {
    "sqlite": [
        "create trigger refuse before insert on relet_ready when new.task = 'child' begin select raise(abort, 'no'); end"
    ],
    "postgres": [
        "create function refuse() returns trigger language plpgsql as $$ begin raise exception 'no'; end $$",
        "create trigger refuse before insert on relet.ready for each row when (new.task = 'child') execute function refuse()",
    ],
}
REPAIR = {"sqlite": ["drop trigger refuse"], "postgres": ["drop function refuse cascade"]}


def execute(url, statements):
    if url.startswith("sqlite"):
        engine, connection = "sqlite", sqlite3.connect(url.removeprefix("sqlite:///"), isolation_level=None, timeout=45)
    else:
        engine, connection = "postgres", psycopg.connect(url, autocommit=True)
    with closing(connection):
        for statement in statements[engine]:
            connection.execute(statement)


@pytest.fixture(params=["sqlite", "postgres"])
def url(request, tmp_path):
    return (
        f"sqlite:///{tmp_path}/jobs.db" if request.param == "sqlite" else request.getfixturevalue("new_migrated_pg_url")
    )


def test_worker_keeps_running_other_jobs_when_one_result_cannot_be_saved(url, monkeypatch):
    monkeypatch.setattr("relet.work.claiming.bisection.RETRY_DELAY_US", 200_000)
    app = App(url)
    reported = []
    children = []

    @app.task(name="parent")
    def parent(ctx: Context) -> None:
        children.append(child.options(after=[ctx.job_id]).enqueue())

    @app.task(name="child")
    def child() -> None: ...

    @app.task(name="other")
    def other() -> None: ...

    def emit(event, /, **fields):
        if event == "job.unsettled":
            reported.append(fields["job"])

    with app:
        job = parent.enqueue()
        execute(url, REFUSE)
        with app.worker(emit=emit):
            assert until(lambda: reported)[0] == str(job.id)
            other.enqueue().result("45s")
            assert job.state == "running"
            execute(url, REPAIR)
            children[0].result("45s")
    assert len(children) == 1


@pytest.mark.slow
def test_worker_whose_slots_are_stuck_on_duplicate_results_is_a_problem_until_they_are_saved(url, monkeypatch):
    monkeypatch.setattr("relet.work.claiming.bisection.RETRY_DELAY_US", 200_000)
    app = App(settings=Settings.load({"url": url, "slots": 2, "heartbeat": "200ms"}, env={}))

    @app.task(name="mail")
    def mail() -> None: ...

    def edit(statement):
        execute(url, {"postgres": [statement], "sqlite": [statement.replace("relet.", "relet_")]})

    def problems():
        return " ".join(problem.what for problem in app.status().problems if problem.kind == "results_refused")

    with app:
        jobs = [mail.enqueue() for _ in range(2)]
        edit(
            "insert into relet.finished (job_id, outcome, epoch, attempt, finished_at) "
            "select job_id, 'succeeded', 0, 0, ready_at from relet.ready"
        )
        with app.worker():
            until(lambda: "refusing 2 results" in problems())
            edit("delete from relet.finished")
            until(lambda: not problems())
            assert [job.state for job in jobs] == ["succeeded"] * 2
