"""What a process that sends Celery tasks imports, and how many of its threads can send at once."""

import pytest

from tests.contrib.celery_adapter.deployment import COLD_START, deployed

pytestmark = pytest.mark.slow

SENDERS = 30
AT_ONCE = f"""
import os, threading
from concurrent.futures import ThreadPoolExecutor
from celery import group, signals

app = Celery("sender", broker="memory://")
app.conf.broker_pool_limit = 2
together = threading.Barrier({SENDERS}, timeout=30)

@signals.before_task_publish.connect
def meet(sender, **_details):  # Celery sends this signal while the send holds its producer.
    if sender == "held":
        holding.set()
        assert forked.wait(30)
    else:
        together.wait()

def send(number):
    call = app.signature("member", [number])
    (group([call]) if number % 2 else call).delay()

def send_at_once():
    together.reset()
    with ThreadPoolExecutor({SENDERS}) as pool:
        list(pool.map(send, range({SENDERS})))
    assert not together.broken

app.loader
send_at_once()
"""
FORK_DURING_A_SEND = """
holding, forked = threading.Event(), threading.Event()
sender = threading.Thread(target=app.send_task, args=["held"])
sender.start()
assert holding.wait(30)
if not (child := os.fork()):
    send_at_once()
    os._exit(0)
forked.set()
sender.join()
assert os.waitpid(child, 0)[1] == 0
"""
GEVENT = "from gevent import monkey; monkey.patch_all()\n"


@pytest.mark.parametrize("module", ["celery", "relet.contrib.celery"])
@pytest.mark.parametrize(
    ("before", "after", "rounds"),
    [
        pytest.param("", "", 1, id="threads"),
        pytest.param("", FORK_DURING_A_SEND, 2, id="fork"),
        pytest.param(GEVENT, "", 1, id="gevent"),
        pytest.param("", "app.close(); send_at_once()", 2, id="closed"),
    ],
)
def test_more_senders_than_the_pool_limit_can_send_at_once(tmp_path, shared_url, module, before, after, rounds):
    program = f"{before}from {module} import Celery{AT_ONCE}{after}"
    with deployed(tmp_path, shared_url, has_loader=module == "celery") as shop:
        shop.folder(**COLD_START if before else {}).python("-c", program)

        assert len(shop.relet.jobs.list(task="member", limit=1000)) == rounds * SENDERS


FIRST_SENDS = """
import sys, threading
from concurrent.futures import ThreadPoolExecutor
from relet.contrib.celery import Celery

app = Celery("sender", broker="memory://")
together = threading.Barrier(12, action=app._after_fork, timeout=30)  # Celery then creates its pools anew.

def begin_sends(has_countdown):
    try:
        for _ in range(2000):
            together.wait()
            if has_countdown:
                app.producer_pool  # Celery reads this for a countdown.
            with app.producer_or_acquire():
                pass
    except Exception as error:
        together.abort()
        return repr(error)

sys.setswitchinterval(1e-6)
with ThreadPoolExecutor(12) as pool:
    errors = set(pool.map(begin_sends, [False, True] * 6))
assert errors == {None}, errors
"""


def test_threads_can_begin_their_first_sends_together(tmp_path):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db") as shop:
        shop.folder().python("-c", FIRST_SENDS)


def test_send_uses_the_callers_producer_or_connection(shop):
    with shop.celery.connection_for_write("memory://elsewhere") as other:
        shop.tasks.add.apply_async((1, 2), queue="given", connection=other)
        shop.tasks.add.apply_async((1, 2), queue="given", producer=other.Producer())
        assert other.default_channel.queue_purge("given") == 2
    assert not shop.relet.jobs.list()


def test_sends_go_on_after_a_caller_has_closed_a_lent_connection(shop):
    with shop.celery.producer_or_acquire() as producer:
        shop.tasks.add.apply_async((1, 2), producer=producer)
        producer.connection.close()
    shop.tasks.add.delay(3, 4)

    assert len(shop.relet.jobs.list()) == 2


AFTER_FORK = """
import multiprocessing
from celery import Celery

app = Celery("sender", broker="memory://")
app.on_after_fork.connect(lambda **_details: print("after the fork", flush=True), weak=False)
app.send_task("parent")
child = multiprocessing.get_context("fork").Process(target=app.send_task, args=["child"])
child.start()
child.join()
"""


def test_application_that_has_sent_a_task_signals_a_fork(tmp_path, shared_url):
    with deployed(tmp_path, shared_url, has_loader=True) as shop:
        assert "after the fork" in shop.folder().python("-c", AFTER_FORK)
        assert sorted(job.task for job in shop.relet.jobs.list()) == ["child", "parent"]


IMPORTS = """
import sys
from {module} import Celery

Celery("sender", broker="memory://").send_task("shop.add", [1, 2])
worker = {{"relet.work.worker", "relet.work.runs.runner", "relet.contrib.celery.hosted.run"}}
assert not worker & set(sys.modules), worker & set(sys.modules)
"""


@pytest.mark.parametrize("module", ["celery", "relet.contrib.celery"])
def test_sender_does_not_import_the_worker(tmp_path, shared_url, module):
    with deployed(tmp_path, shared_url, has_loader=module == "celery") as shop:
        shop.folder(**COLD_START).python("-c", IMPORTS.format(module=module))
