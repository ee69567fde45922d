"""Celery's own worker as a program of `relet up`."""

import json
import sys

import psutil
import pytest

from relet.work.system import announcement
from tests.contrib.celery_adapter.deployment import deployed
from tests.support.up import alive
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow

CELERY = [sys.executable, "-m", "celery", "-A", "shop", "worker", "-c", "1", "-l", "INFO"]
BEHIND_SHELL = "sh -c 'celery -A shop worker -c 1 -l INFO; true'"


@pytest.fixture
def shop(tmp_path):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=True) as deployment:
        yield deployment


def supervised(shop, command, grace):
    section = f'[up.celery]\ncommand = {json.dumps(command)}\nkill_timeout = "100ms"\ngrace = "{grace}"\n'
    (shop.path / "relet.toml").write_text(section)
    return shop.folder().running("-m", "relet", "up")


def descendants(up):
    return [process.pid for process in psutil.Process(up.pid).children(recursive=True)]


@pytest.mark.parametrize("command", [CELERY, BEHIND_SHELL], ids=["list", "shell"])
def test_stop_lets_the_running_task_finish(shop, command):
    running = shop.tasks.wait.delay("go")
    with supervised(shop, command, grace="1h") as up:
        shop.await_event("waiting go")
        pids = descendants(up)
        up.terminate()
        until(lambda: "draining: claiming no new jobs" in shop.log())
        later = shop.tasks.add.delay(1, 2)
        (shop.path / "go").touch()
        assert up.wait(WAIT_SECONDS) == 0

    assert (shop.job(running).state, shop.job(later).state) == ("succeeded", "ready")
    until(lambda: not alive(pids))


def test_task_that_outlasts_the_grace_is_killed(shop):
    running = shop.tasks.wait_late.delay("never")
    with supervised(shop, BEHIND_SHELL, grace="100ms") as up:
        shop.await_event("waiting never")
        pids = descendants(up)
        up.terminate()
        up.wait(WAIT_SECONDS)

    assert shop.job(running).state in ("ready", "running")
    until(lambda: not alive(pids))


def test_task_is_requeued_when_the_grace_is_ended_early(shop):
    running = shop.tasks.wait_late.delay("never")
    with supervised(shop, BEHIND_SHELL, grace="1h") as up:
        shop.await_event("waiting never")
        up.terminate()
        until(lambda: "draining: claiming no new jobs" in shop.log())
        (worker,) = announcement.announced_workers(next(shop.path.rglob("*.workers")))
        announcement.end_grace(worker)
        up.wait(WAIT_SECONDS)

    assert shop.job(running).state == "ready"


def test_death_of_the_supervisor_does_not_fail_the_task(shop):
    running = shop.tasks.wait_late.delay("never")
    with supervised(shop, CELERY, grace="1h") as up:
        shop.await_event("waiting never")
        pids = descendants(up)
        up.kill()
        until(lambda: not alive(pids))

    assert shop.job(running).state in ("ready", "running")


def test_stop_kills_the_task_of_a_worker_that_cannot_announce_itself(shop):
    running = shop.tasks.wait.delay("never")
    with supervised(shop, ["env", "-u", announcement.VARIABLE, *CELERY], grace="1h") as up:
        shop.await_event("waiting never")
        up.terminate()
        up.wait(WAIT_SECONDS)

    assert shop.job(running).state != "succeeded"
