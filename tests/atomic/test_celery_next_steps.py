"""What follows an atomic Celery task is sent once, even by runs that know nothing of each other, as after a freeze."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from celery import chain, chord, group, signals
from celery.app.trace import build_tracer
from kombu.utils import json

from relet import App
from relet.contrib.celery import Celery
from relet.contrib.celery.hosted.pool import PoolCall, PoolJob
from relet.contrib.celery.messages import unpack
from relet.contrib.celery.run import CURRENT_RUN
from tests.atomic.orms import SqlalchemyShop
from tests.support.sqlite import put_database

CANVASES = {
    "link": (1, lambda pay, step: pay.set(link=step())),
    "equal links": (2, lambda pay, step: pay.set(link=[step(), step()])),
    "linked group": (2, lambda pay, step: pay.set(link=group(step(), step() | step()))),
    "linked chain": (1, lambda pay, step: pay.set(link=step() | step())),
    "linked chain of one": (1, lambda pay, step: pay.set(link=chain(step()))),
    "linked chord": (2, lambda pay, step: pay.set(link=chord([step(), step()], step()))),
    "chain": (1, lambda pay, step: pay | step()),
    "chain to a group": (2, lambda pay, step: pay | group(step(), step() | step())),
    "chain to a chord": (2, lambda pay, step: pay | group(step(), step()) | step()),
}


class Killed(BaseException):
    pass


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.slow)])
def celery(request, tmp_path, monkeypatch):
    put_database(tmp_path / "jobs.db")
    url = f"sqlite:///{tmp_path}/jobs.db" if request.param == "sqlite" else request.getfixturevalue("kept_pg_url")
    with (
        App(url) as app,
        closing(SqlalchemyShop(app, f"sqlite:///{tmp_path}/shop.db")),
        Celery("shop", broker="memory://", backend="relet", relet=app, set_as_current=False) as celery,
    ):
        monkeypatch.setattr("celery._state._tls.current_app", celery)  # Celery sends nested chains through it.
        for name in ("pay", "step"):

            @celery.task(name=name, atomic=True, shared=False)
            def task(): ...

        yield celery


def send(celery, canvas):
    canvas(celery.tasks["pay"].si(), celery.tasks["step"].si).apply_async()
    return celery.relet.jobs.list(task="pay")[0]


def run(celery, job):
    """Run a job's task as Celery's pool does in the job's first run."""
    bridge = celery.relet_adapter.bridge
    row = bridge.read(lambda store: store.insights.job(job.id.bytes))
    message = unpack(row.args, row.queue)
    args, kwargs, canvas = json.loads(message.body)
    request = message.headers | canvas | {"delivery_info": {}}
    claim = SimpleNamespace(epoch=1, job_id=row.id, task=row.task)
    token = CURRENT_RUN.set(PoolCall(bridge, PoolJob(claim, request["id"], message.route, may_have_sent=False)))
    try:
        build_tracer(row.task, celery.tasks[row.task], app=celery, propagate=True)(request["id"], args, kwargs, request)
    finally:
        CURRENT_RUN.reset(token)


def steps(celery):
    return celery.relet.jobs.list(task="step")


@pytest.mark.parametrize(("count", "canvas"), CANVASES.values(), ids=CANVASES)
def test_two_runs_send_each_step_once(celery, count, canvas):
    job = send(celery, canvas)

    run(celery, job)
    run(celery, job)

    assert len(steps(celery)) == count


def test_copy_of_the_job_sends_its_link_again(celery):
    job = send(celery, CANVASES["link"][1])

    run(celery, job)
    run(celery, celery.relet.jobs.again(job.id))

    assert len(steps(celery)) == 2


@pytest.mark.parametrize("name", ["linked chord", "chain to a chord"])
def test_chord_completes_if_two_runs_each_send_a_member(celery, name):
    def die(sender, **_):
        if sender == "step":
            raise Killed

    # Celery's first send keeps the signal's list of receivers, which a later `connect` may replace.
    signals.after_task_publish.connect(die, weak=False)
    try:
        job = send(celery, CANVASES[name][1])
        with pytest.raises(Killed):
            run(celery, job)
    finally:
        signals.after_task_publish.disconnect(die)
    run(celery, job)
    members = steps(celery)
    for member in members:
        run(celery, member)

    assert (len(members), len(steps(celery))) == (2, 3)


def test_backend_without_counters_gets_one_task_that_polls_the_chord(celery, tmp_path):
    celery.backend_cls = f"file://{tmp_path}"
    job = send(celery, CANVASES["chain to a chord"][1])

    run(celery, job)
    run(celery, job)

    assert len(celery.relet.jobs.list(task="celery.chord_unlock")) == 1
