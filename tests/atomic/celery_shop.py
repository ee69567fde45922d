"""Atomic Celery tasks, for `test_celery.py`."""

import os
import signal
from pathlib import Path

from celery import exceptions, signals
from sqlalchemy import create_engine, text
from sqlalchemy.orm import sessionmaker

from relet.contrib.celery import Celery
from relet.contrib.sqlalchemy import Database
from tests.atomic.orms import with_driver

app = Celery(
    "shop",
    backend="relet",
    set_as_current=False,
    relet=os.environ["SHOP_STORE"],
    task_cls="celery.contrib.django.task:DjangoTask",
)
app.conf.update(relet_join_transaction=False, worker_concurrency=2)
engine = create_engine(with_driver(os.environ["SHOP_URL"]))
db = Database(app.relet, sessionmaker(engine))


def write(kind):
    db.session.execute(text("insert into entry values (:kind)"), {"kind": kind})


@app.task(shared=False, name="note", atomic=db)
def note(kind):
    write(kind)


@app.task(shared=False, name="link", atomic=True)
def link(value, kind):
    write(kind)
    note.delay_on_commit(f"after {kind}")
    return value + 1


@app.task(shared=False, name="retrying", atomic=db, bind=True, autoretry_for=(OSError,), default_retry_delay=0)
def retrying(self):
    write(f"try {self.request.retries}")
    note.delay(f"after try {self.request.retries}")
    match self.request.retries:
        case 0:
            raise self.retry()
        case 1:
            self.retry(throw=False)
        case 2:
            raise OSError


@app.task(shared=False, name="conflicting", atomic=db, isolation="serializable")
def conflicting(orders):
    order = orders.pop()
    if not (marker := Path("conflicted")).exists():
        marker.touch()
        db.session.execute(text("do $$ begin raise serialization_failure; end $$"))
    return order, db.session.scalar(text("show transaction_isolation"))


@app.task(shared=False, name="ignoring", atomic=db)
def ignoring():
    write("ignored")
    raise exceptions.Ignore


@app.task(shared=False, name="replacing", atomic=db, bind=True)
def replacing(self):
    write("replaced")
    return self.replace(note.s("replacement"))


def die_once_after_the_commit(run):
    def call(*args, **kwargs):
        value = run(*args, **kwargs)
        if not (marker := Path("died")).exists():
            marker.touch()
            os.kill(os.getpid(), signal.SIGKILL)
        return value

    return call


if os.environ.get("SHOP_DIES"):
    link.run = die_once_after_the_commit(link.run)


class OwnCall(app.Task):
    def __call__(self, *args, **kwargs):
        return super().__call__(*args, **kwargs)


def die_once_after_sending(**_):
    die_once_after_the_commit(int)()


@app.task(shared=False, name="paying", atomic=db, bind=True, base=OwnCall)
def paying(self):
    write("payment")
    if not self.request.retries:
        raise self.retry(countdown=0)
    signals.after_task_publish.connect(die_once_after_sending)
