"""Celery's own worker in a backlog of quick tasks with `acks_late`."""

import os
import signal
import time
from collections import Counter
from contextlib import contextmanager

import pytest
from celery import group

from tests.contrib.celery_adapter.deployment import deployed
from tests.support.proxy import FRONTEND, PostgresProxy
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow

STEPS = """
@task(ignore_result=True)
def step(number, then=""):
    record("began", number)
    if then == "wait":
        wait_for_file("go")
    if then == "kill":
        wait_for_file("kill")
        os.killpg(0, signal.SIGKILL)
"""
ONLY_CELERY = """
app.relet.tasks.clear()
"""
ALWAYS_QUICK = """
from relet.work.claiming import ahead
ahead.HORIZON_US = ahead.QUICK_US = 600_000_000
"""
"""Makes the worker claim ahead however busy the machine is."""
NEVER_OVERDUE = """
ahead.MAX_WAIT_US = 600_000_000
"""
NEVER_STALE = """
from relet.contrib.celery.hosted import revoke_marks
revoke_marks.FRESH_US = 600_000_000
"""
SHORT_HOLD_BACK = """
from relet.job import poison
poison.FIRST_HOLD_BACK_US = 1000
"""
"""A task may be running at two kills by chance."""
KEEPS_JOBS = STEPS + ONLY_CELERY + ALWAYS_QUICK + NEVER_OVERDUE
SLOW = 25
"""The number of the task that occupies the worker's only child."""


@pytest.fixture
def shop(tmp_path, shared_url):
    with deployed(tmp_path, shared_url, has_loader=True) as deployment:
        yield deployment


def send_backlog(shop, then):
    return [shop.celery.send_task("shop.step", [n, then if n == SLOW else ""]) for n in range(SLOW + 10)]


@contextmanager
def worker(shop, *flags, **settings):
    with shop.worker("-c", "1", *flags, task_acks_late=True, **settings) as process:
        try:
            yield process
        finally:
            (shop.path / "go").touch()


def starts(shop):
    return [int(event.split()[1]) for event in shop.events() if event.startswith("began")]


def count(shop, state):
    return len(shop.relet.jobs.list(state=state, limit=1000))


def await_slow_task(shop, results):
    until(lambda: SLOW in starts(shop))
    shop.job(results[SLOW - 1], "succeeded")


@pytest.mark.parametrize(
    ("code", "flags", "held"),
    [
        pytest.param(KEEPS_JOBS, "", 4, id="default"),
        pytest.param(KEEPS_JOBS, "-P solo", 4, id="solo"),
        pytest.param(KEEPS_JOBS, "-P threads", 1, id="threads"),
        pytest.param(KEEPS_JOBS, "--prefetch-multiplier 2", 2, id="multiplier 2"),
        pytest.param(KEEPS_JOBS, "--prefetch-multiplier 1", 1, id="multiplier 1"),
        pytest.param(KEEPS_JOBS + "app.conf.worker_disable_prefetch = True", "", 1, id="disabled"),
        pytest.param(KEEPS_JOBS + "add.acks_late = False", "", 1, id="early task"),
        pytest.param(KEEPS_JOBS.replace(ONLY_CELERY, ""), "", 1, id="native task"),
        pytest.param(KEEPS_JOBS + "app.relet.queue('celery', rate='1000/s')", "", 1, id="limited queue"),
        pytest.param(KEEPS_JOBS + "step.rate_limit = '1000/s'", "", 1, id="limited task"),
    ],
)
@pytest.mark.repeats("code", "flags", "held")
def test_worker_claims_ahead_only_as_far_as_the_settings_allow(shop, code, flags, held):
    shop.extend(code)
    results = send_backlog(shop, "wait")

    with worker(shop, *flags.split()):
        await_slow_task(shop, results)
        assert count(shop, "running") == held


def test_jobs_go_back_in_order_while_the_child_is_busy_and_can_be_revoked(shop):
    shop.extend(STEPS + ONLY_CELERY + ALWAYS_QUICK)
    results = send_backlog(shop, "wait")
    with worker(shop):
        await_slow_task(shop, results)
        until(lambda: count(shop, "running") == 1)
        results[SLOW + 2].revoke()
        (shop.path / "go").touch()
        shop.job(results[-1], "succeeded")

    jobs = [shop.job(result).info() for result in results]
    assert starts(shop) == [number for number in range(len(results)) if number != SLOW + 2]
    assert any(job.claims > 1 for job in jobs)
    assert not any(job.attempts for job in jobs)


def send_group(shop, size, then=""):
    """Send a backlog as a group. Its members have their ids in advance, so a worker must look for their revokes."""
    calls = (shop.celery.signature("shop.step", [n, then if n == SLOW else ""]) for n in range(size))
    return group(calls, app=shop.celery).delay().results


def test_revokes_of_waiting_jobs_are_read_together(tmp_path, migrated_pg_url):
    members = 150
    with PostgresProxy(migrated_pg_url) as proxy, deployed(tmp_path, proxy.url, has_loader=True) as shop:
        shop.extend(KEEPS_JOBS + NEVER_STALE)
        send_group(shop, members)
        too_many_reads = proxy.trap(FRONTEND, members * 2 // 3, containing=b"celery-revoked-")
        with worker(shop, "--prefetch-multiplier", "10"):
            until(lambda: count(shop, "succeeded") == members)

    assert not too_many_reads.sprung.is_set()


def test_waiting_job_does_not_start_50_ms_after_its_revoke(shop):
    shop.extend(KEEPS_JOBS)
    results = send_group(shop, SLOW + 10, "wait")
    with worker(shop):
        await_slow_task(shop, results)
        for result in results[SLOW + 1 : SLOW + 4]:
            shop.job(result, "running")
            result.revoke()
        time.sleep(0.05)  # The manual allows a revoke to be missed for this long.
        (shop.path / "go").touch()
        shop.job(results[-1], "succeeded")

    assert starts(shop) == [*range(SLOW + 1), *range(SLOW + 4, SLOW + 10)]


def test_warm_shutdown_gives_waiting_jobs_back_before_the_running_task_ends(shop):
    shop.extend(KEEPS_JOBS)
    results = send_backlog(shop, "wait")
    with worker(shop) as process:
        await_slow_task(shop, results)
        process.terminate()
        until(lambda: count(shop, "running") == 1)
        (shop.path / "go").touch()
        assert process.wait(WAIT_SECONDS) == 0

    jobs = [shop.job(result).info() for result in results[SLOW + 1 : SLOW + 4]]
    assert [(job.state, job.releases, job.attempts) for job in jobs] == [("ready", 1, 0)] * 3
    assert starts(shop) == list(range(SLOW + 1))


@pytest.mark.parametrize(("multiplier", "deaths"), [(4, 3), (1, 2)])
def test_first_death_is_excused_and_a_poison_task_is_still_held_back(shop, multiplier, deaths):
    shop.extend(KEEPS_JOBS)
    results = send_backlog(shop, "kill")
    for _ in range(deaths):
        with worker(shop, worker_prefetch_multiplier=multiplier) as process:
            await_slow_task(shop, results)
            (shop.path / "kill").touch()
            assert process.wait(WAIT_SECONDS) == -signal.SIGKILL

    with worker(shop):
        shop.job(results[SLOW], "scheduled")
        until(lambda: count(shop, "succeeded") == len(results) - 1)

    assert Counter(starts(shop)) == Counter([*range(len(results)), *[SLOW] * (deaths - 1)])
    outcomes = Counter(each.outcome for result in results[SLOW + 1 :] for each in shop.job(result).attempts)
    assert (outcomes["lost"], outcomes["snooze"]) == (multiplier - 1, 0)


@pytest.mark.release
@pytest.mark.parametrize("multiplier", [4, 1])
def test_kills_in_a_backlog_lose_and_bury_nothing_and_repeat_few_tasks(shop, multiplier):
    tasks, kills, children = 600, 4, 2
    shop.extend(STEPS + ONLY_CELERY + SHORT_HOLD_BACK)
    for number in range(tasks):
        shop.celery.send_task("shop.step", [number])
    settings = {"task_acks_late": True, "worker_prefetch_multiplier": multiplier}

    for _ in range(kills):
        goal = len(starts(shop)) + 100
        with shop.worker("-c", str(children), **settings) as process:
            until(lambda: len(starts(shop)) >= goal, pause=0.005)  # noqa: B023  it is called at once
            os.killpg(process.pid, signal.SIGKILL)
    with shop.worker(**settings):
        until(lambda: count(shop, "succeeded") == tasks)

    began = starts(shop)
    print(f"{kills} kills repeated {len(began) - tasks} tasks")
    assert set(began) == set(range(tasks))
    assert len(began) - tasks <= kills * children * multiplier
