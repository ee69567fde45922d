"""Atomic Celery tasks, in real workers."""

import runpy
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from celery import chain, chord

from relet import App
from relet.contrib.celery import Celery
from relet.errors import DefinitionError
from tests.atomic.orms import SqlalchemyShop
from tests.contrib.programs import Folder
from tests.docs.pages import ROOT
from tests.support.waiting import WAIT_SECONDS, until

WORKERS = {
    "relet": ("-m", "relet", "worker", "-A", "tests.atomic.celery_shop:app"),
    "celery": ("-m", "celery", "-A", "tests.atomic.celery_shop:app", "worker"),
}


@pytest.fixture
def tasks(monkeypatch, app, pg_url, tmp_path):
    variables = {"SHOP_STORE": app.url, "SHOP_URL": pg_url}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    tasks = SimpleNamespace(**runpy.run_path(str(Path(__file__).with_name("celery_shop.py"))))
    tasks.folder = Folder(tmp_path, PYTHONPATH=str(ROOT), SHOP_DIES="1", RELET_POLL="100ms", **variables)
    with closing(SqlalchemyShop(App(app.url), pg_url)) as tasks.shop, tasks.app.relet:
        yield tasks
    tasks.engine.dispose()


@pytest.mark.slow
@pytest.mark.parametrize("worker", WORKERS)
def test_only_the_run_that_succeeds_commits_and_a_repeat_continues_its_chain(tasks, app, worker):
    if worker == "celery":
        tasks.folder.variables["CELERY_LOADER"] = "relet.contrib.celery:Loader"
    with tasks.folder.running(*WORKERS[worker]):
        assert chain(tasks.link.s(0, "first"), tasks.link.s("second")).delay().get(WAIT_SECONDS) == 2
        tasks.retrying.delay().get(WAIT_SECONDS)
        assert tasks.conflicting.delay([1, 2]).get(WAIT_SECONDS) == [2, "serializable"]
        tasks.ignoring.delay()
        with pytest.raises(Exception, match="cannot call replace"):
            tasks.replacing.delay().get(WAIT_SECONDS)
        until(lambda: len(tasks.shop.entries()) >= 7 and not tasks.shop.count("jobs_outbox"))
        until(lambda: all(job.state.ended for job in app.jobs.list()))

    assert (tasks.folder.path / "died").exists()
    assert tasks.shop.entries() == ["after first", "after second", "after try 3", "first", "ignored", "second", "try 3"]


def test_direct_and_eager_calls_have_a_transaction_but_no_receipt(tasks):
    tasks.note("direct")
    tasks.note.apply(["eager"], throw=True)

    assert (tasks.shop.entries(), tasks.shop.count("jobs_receipt")) == (["direct", "eager"], 0)


def test_atomic_task_is_refused_in_an_app_without_a_database(app):
    celery = Celery("no database", relet=app, set_as_current=False)

    @celery.task(atomic=True, shared=False)
    def task():
        return 7

    for use in (celery.relet_adapter.declare_tasks, task):
        with pytest.raises(DefinitionError, match="the app has no database"):
            use()


@pytest.mark.slow
@pytest.mark.parametrize("worker", WORKERS)
def test_linked_chord_runs_once_after_a_retry_and_a_kill(tasks, app, worker):
    if worker == "celery":
        tasks.folder.variables["CELERY_LOADER"] = "relet.contrib.celery:Loader"
    note = tasks.note.si
    with tasks.folder.running(*WORKERS[worker]):
        tasks.paying.apply_async(link=chord([note("a"), note("b")], note("body")))
        until(lambda: {job.state for job in app.jobs.list()} == {"succeeded"})

    assert (tasks.folder.path / "died").exists()
    assert tasks.shop.entries() == ["a", "b", "body", "payment"]
