"""Commands do not advise `relet worker` for jobs that it would never claim."""

import re
from contextlib import closing
from pathlib import Path

import pytest

from relet import App
from relet.job.job import NewJob, Options
from relet.store.port.values import SessionInfo
from tests.cli.conftest import Cli
from tests.support.sample_store import LEASE_US

TASKS = """
from relet import App
app = App("sqlite:///jobs.db")
@app.task(name="resize", executor="remote", queue="images")
def resize() -> None: ...
"""
ADVICE = "a remote worker for resize"


@pytest.mark.usefixtures("fresh_modules")
def test_cli_suggests_starting_a_remote_worker_for_a_remote_task(cli: Cli, tmp_path: Path):
    (tmp_path / "tasks.py").write_text(TASKS)
    job = cli("enqueue", "resize").out.strip()
    assert ADVICE in cli("why", job).out
    assert ADVICE in cli("status").out


@pytest.mark.slow
def test_status_suggests_a_remote_worker_when_the_last_worker_of_the_queue_was_remote(cli: Cli, tmp_path: Path):
    (tmp_path / "tasks.py").write_text("open('imported', 'w').close()")
    with App(f"sqlite:///{tmp_path}/jobs.db") as app, closing(app.open_store()) as store:
        job = app.enqueue_by_name("resize", {}, queue="images")
        app.enqueue_by_name("mail", {}, queue="mail")
        session = SessionInfo(app.ids.session(), "node", "host", 0, ("images",), ("resize",), (), 1)
        store.open_session(session, LEASE_US)
        store.end_session(session.id, "drained")
    assert ADVICE in cli("why", str(job.id), "--url", app.url).out
    status = cli("status", "--url", app.url).out
    assert ADVICE in status
    assert "relet worker -q mail" in status
    assert not (tmp_path / "imported").exists()


def test_no_command_advises_relet_worker_for_celery_tasks(cli: Cli, tmp_path: Path):
    with App(f"sqlite:///{tmp_path}/jobs.db") as app, closing(app.open_store()) as store:
        job = NewJob(app.ids.job(), "proj.mail", "mail", options=Options(external_id="a-celery-id"))
        store.enqueue([job])
    for command in (["why", job.id.hex()], ["status"], ["doctor"], ["workers", "ls"]):
        result = cli(*command, "--url", app.url)
        assert "your Celery worker" in result.out + result.err
        assert not re.search(r"relet worker\b", result.out + result.err)


def test_status_names_the_celery_worker_if_only_a_native_one_serves_its_queue(cli: Cli, tmp_path: Path):
    with App(f"sqlite:///{tmp_path}/jobs.db") as app, closing(app.open_store()) as store:
        store.enqueue([NewJob(app.ids.job(), "proj.mail", "mail", options=Options(external_id="a-celery-id"))])
        store.open_session(SessionInfo(app.ids.session(), "native", "host", 7, (), ("resize",), (), 1), LEASE_US)
    assert "start your Celery worker for queue mail" in cli("status", "--url", app.url).out


def test_short_name_finds_the_delayed_job_of_a_task_that_has_never_run(cli: Cli, tmp_path: Path):
    with App(f"sqlite:///{tmp_path}/jobs.db") as app, closing(app.open_store()) as store:
        job = app.enqueue_by_name("shop.remind", {}, delay="7d")
        store.enqueue([NewJob(job_id, "shop.mail") for job_id in app.ids.jobs(300)])
    assert str(job.id) in cli("jobs", "ls", "--task", "remind", "--json", "--url", app.url).out
