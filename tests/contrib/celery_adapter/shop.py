"""A Celery application for the tests. Its tasks and signals record what happens in the file `events`."""

import json
import os
import signal
import time
from contextvars import ContextVar
from functools import partial
from pathlib import Path

from celery import Task, signals
from celery.exceptions import Reject, SoftTimeLimitExceeded
from kombu import Exchange, Queue
from kombu.serialization import register

from relet import Flow
from relet.contrib.celery import Celery

app = Celery("shop", broker="memory://", backend="relet", relet=globals().get("URL"), set_as_current=False)
app.conf.update(
    worker_concurrency=2,
    accept_content=["json", "application/x-reversed"],
    task_routes={"shop.routed": {"queue": "mail"}},
    task_queues=[Queue("celery"), Queue("feeds", Exchange("news", "topic"), "feed.#")],
)
app.conf.update(json.loads(os.environ.get("SHOP_SETTINGS", "{}")))
register("reversed", lambda body: json.dumps(body)[::-1], lambda text: json.loads(text[::-1]), "application/x-reversed")
task = partial(app.task, shared=False)
connection = ContextVar("connection", default=None)


def record(*words):
    with Path("events").open("a") as events:
        events.write(" ".join(map(str, words)) + "\n")


if "URL" not in globals():  # Only in a worker.
    for name in ("worker_init", "worker_ready", "worker_shutting_down", "worker_shutdown", "worker_process_shutdown"):
        getattr(signals, name).connect(lambda signal, **_: record(signal.name), weak=False)
    signals.worker_process_init.connect(lambda **_: connection.set(os.getpid()), weak=False)
    signals.task_received.connect(lambda request, **_: record("received", request.name, os.getpid()), weak=False)
    signals.task_revoked.connect(lambda request, **_: record("revoked", request.id), weak=False)
    signals.before_task_publish.connect(lambda headers, **_: headers.update(tenant="acme"), weak=False)


class Audited(Task):
    def __call__(self, *args, **kwargs):
        record("call", self.request.id)
        return super().__call__(*args, **kwargs)

    def on_failure(self, exc, task_id, *_):
        record("failed", task_id)


@task
def add(x, y):
    return x + y


@task
def total(numbers):
    record("total", *numbers)
    return sum(numbers)


@task
def echo(user=None, password=None, *rest, **more):
    return [user, password, list(rest), more]


@task(bind=True)
def routed(self):
    return self.request.delivery_info["routing_key"]


@task(bind=True)
def own_options(self):
    return {name: value for name, value in self.request.properties.items() if name.startswith("shop_")}


@task(bind=True)
def periodic(self, label):
    record("periodic", label, self.request.tenant)


@task
def process():
    return os.getpid(), connection.get()


@task(base=Audited)
def read(name):
    return int(Path(name).read_text())


@task
def on_error(request, error, _traceback):
    record("errback", request.id, type(error).__name__)


@task(bind=True, autoretry_for=(OSError,), max_retries=4, default_retry_delay=0)
def flaky(self, failures):
    if self.request.retries < failures:
        raise OSError("down")
    return self.request.retries


@task(bind=True)
def split(self, items):
    if len(items) == 1:
        return record("item", *items)
    for item in items:
        self.retry([[item]], countdown=0, throw=False)
    return None


@task(bind=True, acks_late=True)
def requeue_once(self):
    if not self.request.delivery_info["redelivered"]:
        raise Reject("busy", requeue=True)
    return "done"


def wait_for_file(name):
    try:
        record("waiting", name)
        while not Path(name).exists():
            time.sleep(0.02)
    except SoftTimeLimitExceeded:
        time.sleep(0.2)  # Cleaning up takes a while.
        record("cleaned up", name)
        return "soft limit"
    return 1


def die_once(name):
    if not Path(name).exists():
        Path(name).touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return "survived"


wait = task(name="shop.wait")(wait_for_file)
wait_late = task(name="shop.wait_late", acks_late=True)(wait_for_file)
die = task(name="shop.die", acks_late=True)(die_once)
die_and_return = task(name="shop.die_and_return", acks_late=True, reject_on_worker_lost=True)(die_once)


@task(rate_limit="1/h")
def limited():
    return "ran"


@task(ignore_result=True)
def unstorable():
    return object()


@app.relet.task
def double(number: int) -> int:
    return 2 * number


@app.relet.task
def checkout(flow: Flow) -> str:
    return add.delay(flow.step(double.call(10)), 22).id
