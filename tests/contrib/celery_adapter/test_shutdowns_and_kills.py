"""What Celery's own worker does with its tasks when it is stopped or killed."""

import os
import signal
import time

import celery
import pytest

from relet.contrib.celery.history import BEGINS_WITHIN_SECONDS
from relet.contrib.celery.hosted.start_gate import StartGate
from tests.contrib.celery_adapter.deployment import COLD_START, deployed, value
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
        time.sleep(1)  # Celery hangs if it kills a child in the middle of a report.

    sender.controller.wait_for_soft_shutdown = wait_for_reports
"""


@pytest.mark.skipif(celery.VERSION < (5, 5), reason="older versions have no soft shutdown")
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
        child, _ = value(first := shop.tasks.process.delay())
        shop.job(first, "succeeded")  # The child stores its result before it tells the worker that it is free.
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


COMPUTES = """
@task(ignore_result=True)
def compute(number):
    record("began", number)
    until = time.monotonic() + 0.02
    while time.monotonic() < until:
        pass
    time.sleep(0.05)
"""

NEVER_SLOW = """
from relet.contrib.celery.hosted import run
run.BEGINS_WITHIN_SECONDS = 600
"""
"""A busy machine can make a child slow to begin. A kill just after such a start repeats the task, as the guide says."""


def starts(shop):
    return [int(event.split()[1]) for event in shop.events() if event.startswith("began")]


@pytest.mark.parametrize(
    ("pool", "size", "most_buried"),
    [("prefork", 3, 3), ("solo", 1, 1), ("threads", 40, 8), ("gevent", 40, 2), ("eventlet", 40, 2)],
)
def test_kill_in_a_backlog_repeats_no_task_and_buries_only_those_about_to_begin(shop, pool, size, most_buried):
    shop.extend(COMPUTES + (NEVER_SLOW if pool == "prefork" else ""))
    results = [shop.celery.send_task("shop.compute", [number]) for number in range(50)]
    with shop.worker("-P", pool, "-c", str(size), **COLD_START) as worker:
        until(lambda: len(starts(shop)) >= 10)
        os.killpg(worker.pid, signal.SIGKILL)

    with shop.worker("-c", "4"):
        until(lambda: all(job.state in ("succeeded", "dead") for job in shop.relet.jobs.list(limit=100)))

    began = starts(shop)
    buried = [result for number, result in enumerate(results) if number not in began]
    assert len(began) == len(set(began))
    assert len(buried) <= most_buried
    assert all(shop.job(result).state == "dead" for result in buried)


BEGINS_LATE = """
signals.task_received.connect(lambda **_: wait_for_file("received"), weak=False)

@task
def end_worker():
    record("began", 0)
    os.killpg(0, signal.SIGKILL)
"""


@pytest.mark.parametrize("pool", ["solo", "threads", "gevent"])
def test_task_that_began_late_in_the_workers_process_is_not_repeated(shop, pool):
    shop.extend(BEGINS_LATE)
    result = shop.celery.send_task("shop.end_worker")
    with shop.worker("-P", pool, **COLD_START) as worker:
        shop.await_event("waiting received")
        time.sleep(3 * BEGINS_WITHIN_SECONDS)
        (shop.path / "received").touch()
        worker.wait(WAIT_SECONDS)

    with shop.worker():
        shop.job(result, "dead")
    assert starts(shop) == [0]


HOLDS_THE_HUB = """
from gevent.monkey import get_original

@signals.task_received.connect(weak=False)
def hold_the_hub(request, **_):
    if request.name == "shop.total" and not Path("released").exists():
        record("holding")
        get_original("time", "sleep")(600)
"""


def test_task_that_a_blocked_hub_kept_from_beginning_survives_kills(shop):
    shop.extend(HOLDS_THE_HUB)
    for kills in (1, 2):
        with shop.worker("-P", "gevent", **COLD_START) as worker:
            if kills == 1:
                assert value(shop.tasks.add.delay(1, 2)) == 3
                result = shop.tasks.total.delay([1, 2])
            until(lambda: shop.events().count("holding") == kills)  # noqa: B023  it is called at once
            worker.kill()
    (shop.path / "released").touch()

    with shop.worker():
        assert value(result) == 3


def test_start_is_not_recorded_for_a_job_that_the_worker_has_lost(shop):
    bridge = shop.celery.relet_adapter.bridge
    result = shop.tasks.wait.delay("go")
    with shop.worker():
        shop.await_event("waiting go")
        job_id = shop.job(result).id.bytes
        gate = StartGate(bridge)
        answers = [gate.enter((job_id, epoch), needs_record=True) for epoch in (0, 1)]
        (shop.path / "go").touch()

    assert answers == [False, True]


def test_gate_makes_room_for_further_claims_as_tasks_begin(shop):
    gate = StartGate(shop.celery.relet_adapter.bridge)
    claims = [(bytes(16), epoch) for epoch in range(gate.room())]
    for claim in claims:
        gate.expect(claim, bytes(16))
    assert gate.room() == 0

    assert gate.enter(claims[0], needs_record=False)
    gate.forget(claims[1])

    assert gate.room() == 2


KILLS_ITS_WORKER = """
@task(acks_late=True)
def hungry():
    while Path("events").read_text().count("waiting go") <= Path("events").read_text().count("kills"):
        time.sleep(0.02)
    record("kills")
    os.killpg(0, signal.SIGKILL)
"""


def test_suspects_are_held_back_for_different_times_after_the_second_death(shop):
    shop.extend(KILLS_ITS_WORKER)
    hungry, neighbour = shop.celery.send_task("shop.hungry"), shop.tasks.wait_late.delay("go")
    for _ in range(2):
        with shop.worker() as worker:
            assert worker.wait(WAIT_SECONDS) == -signal.SIGKILL
    (shop.path / "go").touch()

    with shop.worker():
        due = {shop.job(result, "scheduled").info().run_at for result in (hungry, neighbour)}
        shop.job(hungry).cancel()
        assert "it may be what kills them" in shop.command("jobs", "why", neighbour.id)
        shop.command("jobs", "snooze", neighbour.id, "--due", "now")
        assert value(neighbour) == 1

    assert (len(due), shop.events().count("kills")) == (2, 2)
    assert "2 workers have died while they ran it" in shop.log(2)
