"""Test a settle that fails because the store refuses to make a dependent job ready.

The worker reports it and continues.
"""

import sqlite3
from contextlib import closing

import psycopg
import pytest

from relet import App, Context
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
