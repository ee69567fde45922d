"""What Celery's own worker does with its tasks when it is stopped or killed."""

import os
import signal

import pytest

from tests.contrib.celery_adapter.deployment import deployed, value
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow


@pytest.fixture
def shop(tmp_path, shared_url):
    with deployed(tmp_path, shared_url, has_loader=True) as deployment:
        yield deployment


ENDS_DURING_SOFT_SHUTDOWN = """
@task(bind=True)
def end_by(self, way):
    if self.request.retries:
        return "retried"
    wait_for_file("go")
    if way == "retry":
        raise self.retry(countdown=0)
    if way == "replace":
        return self.replace(add.s(1, 2))
    raise KeyError(way)

@signals.worker_ready.connect(weak=False)
def end_soft_shutdown_when_tasks_have_reported(sender, **_):
    def wait_for_reports():
        Path("go").touch()
        for child in sender.pool._pool._pool:
            child.outq._reader.poll(None)

    sender.controller.wait_for_soft_shutdown = wait_for_reports
"""


def test_what_a_task_reports_during_a_soft_shutdown_stands(shop):
    shop.extend(ENDS_DURING_SOFT_SHUTDOWN)
    retried, replaced, failed = (shop.celery.send_task("shop.end_by", [way]) for way in ("retry", "replace", "fail"))
    with shop.worker("-c", "3") as worker:
        until(lambda: [*map(len, (shop.celery.control.inspect(limit=1).active() or {}).values())] == [3])
        worker.send_signal(signal.SIGQUIT)
        worker.wait(WAIT_SECONDS)

    with shop.worker():
        assert "KeyError" in shop.job(failed, "dead").info().error
        assert shop.job(retried, "succeeded").result() == "retried"
        until(lambda: replaced.state == "SUCCESS")


def test_warm_shutdown_saves_a_task_whose_start_was_not_read_yet(shop):
    with shop.worker("-c", "1") as worker:
        child, _ = value(shop.tasks.process.delay())
        os.kill(child, signal.SIGSTOP)
        try:
            result = shop.tasks.add.delay(1, 2)
            until(lambda: shop.celery.relet_adapter.bridge.get(f"celery-run-{shop.job(result).id.hex}"))
            until(lambda: any((shop.celery.control.inspect(limit=1).reserved() or {}).values()))
            worker.terminate()
            until(lambda: "draining" in shop.log())
        finally:
            os.kill(child, signal.SIGCONT)
        assert worker.wait(WAIT_SECONDS) == 0

    assert shop.job(result).state == "succeeded"


POLLS = """
@task(bind=True, acks_late=True, reject_on_worker_lost=True, max_retries=None)
def poll(self, always_dies):
    if self.request.retries < 3:
        raise self.retry(countdown=0)
    if always_dies:
        record("dies")
        os.kill(os.getpid(), signal.SIGKILL)
    return die_once("died")
"""


@pytest.mark.parametrize("has_loader", [True, False], ids=["celery worker", "relet worker"])
def test_retries_do_not_use_up_the_allowance_for_killed_children(tmp_path, has_loader):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=has_loader) as shop:
        shop.extend(POLLS)
        survivor, killer = (shop.celery.send_task("shop.poll", [always_dies]) for always_dies in (False, True))

        with shop.worker():
            shop.job(killer, "dead")
            assert shop.events().count("dies") == 3
            assert value(survivor) == "survived"
