"""The limits that an operator puts on a Celery task, and what Celery's time limits mean for alerts."""

import pytest

from tests.contrib.celery_adapter.deployment import deployed, value
from tests.support.units import SECOND
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(params=[True, False], ids=["celery worker", "relet worker"])
def shop(tmp_path, shared_url, request):
    with deployed(tmp_path, shared_url, has_loader=request.param) as deployment:
        yield deployment


def states(shop, results):
    return sorted(shop.job(result).state for result in results)


def test_operators_limit_holds_jobs_that_already_wait(shop):
    throttled = [shop.tasks.flaky.delay(0) for _ in range(4)]
    other = shop.tasks.add.delay(1, 2)
    shop.command("limits", "set", "shop.flaky", "--rate", "1/h")

    with shop.worker():
        assert value(other) == 3
        until(lambda: states(shop, throttled) == ["succeeded", "waiting", "waiting", "waiting"])
        shop.command("limits", "forget", "shop.flaky")

        assert [value(result) for result in throttled] == [0] * 4  # The wait has counted as no retry.
    assert shop.job(other).info().claims == 1


def test_running_worker_follows_a_new_limit_until_it_is_removed(tmp_path):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=True) as shop, shop.worker():

        def claims_of_a_new_job():
            return shop.job(shop.tasks.add.delay(1, 2), "succeeded").info().claims

        assert claims_of_a_new_job() == 1
        assert "Celery's task of that name follows it" in shop.command(
            "limits", "set", "shop.add", "--concurrency", "1"
        )
        until(lambda: claims_of_a_new_job() == 2)
        shop.command("limits", "set", "shop.add", "--concurrency", "none")
        until(lambda: claims_of_a_new_job() == 1)


def test_limit_with_the_name_of_a_native_task_has_no_effect(tmp_path):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db") as shop:
        jobs = [shop.tasks.double.enqueue(number) for number in range(2)]
        shop.command("limits", "set", shop.tasks.double.name, "--rate", "1/h")

        shop.command("worker", "-A", "shop", "--burst")

        assert [job.result() for job in jobs] == [0, 2]


TIME_LIMITS = """
task(name="shop.hard", time_limit=300)(wait_for_file)
task(name="shop.soft", soft_time_limit=400)(wait_for_file)
"""


@pytest.mark.parametrize(
    ("has_loader", "flags", "settings"),
    [
        (True, ["-c", "5"], {"task_time_limit": 100}),
        (True, ["-c", "5", "--time-limit", "100"], {}),
        (True, ["-c", "5", "-P", "threads", "--soft-time-limit", "100"], {}),
        (False, ["-c", "5"], {"task_soft_time_limit": 100, "worker_pool": "threads"}),
    ],
    ids=["setting", "flag", "soft flag", "relet worker"],
)
def test_time_limits_count_as_timeouts(tmp_path, has_loader, flags, settings):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=has_loader) as shop:
        shop.extend(TIME_LIMITS)
        shop.celery.conf.worker_pool = settings.get("worker_pool", "prefork")
        calls = {
            100: ("shop.wait", {}),
            300: ("shop.hard", {}),
            400: ("shop.soft", {}),
            500: ("shop.wait", {"time_limit": 500}),
            600: ("shop.wait", {"soft_time_limit": 600}),
        }
        sent = {seconds: shop.celery.send_task(name, ["go"], **options) for seconds, (name, options) in calls.items()}
        bridge = shop.celery.relet_adapter.bridge

        with shop.worker(*flags, **settings):
            until(lambda: shop.events().count("waiting go") == len(calls))
            runs = bridge.read(lambda store: store.insights.running_jobs(10))
            (shop.path / "go").touch()

        expected = {shop.job(result).id.bytes: seconds * SECOND for seconds, result in sent.items()}
        assert {run.id: run.timeout_us for run in runs} == expected


def test_time_limit_of_a_setting_is_left_to_a_pool_that_ignores_it(tmp_path):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=True) as shop:
        shop.extend("@task\ndef nap(): time.sleep(0.5)")
        result = shop.celery.send_task("shop.nap")

        with shop.worker("-P", "threads", task_time_limit=0.01):
            until(lambda: shop.job(result).state in ("succeeded", "dead"))

        assert shop.job(result).state == "succeeded"
