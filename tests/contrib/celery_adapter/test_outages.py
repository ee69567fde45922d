"""Celery tasks whose worker cannot renew its lease, under Celery's own worker and under `relet worker`."""

from contextlib import closing

import pytest

from tests.contrib.celery_adapter.deployment import deployed, value
from tests.support.proxy import PostgresProxy
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SEIZE = """
import ctypes

@task(name="shop.seize")
def seize():
    ctypes.PyDLL(None).sleep(7)
    return 1
"""


@pytest.fixture(params=[True, False], ids=["own worker", "relet worker"])
def has_loader(request):
    return request.param


@pytest.mark.parametrize(("grace", "late_runs"), [("0", 2), ("10m", 1)])
def test_long_outage_stops_only_tasks_that_will_run_again(tmp_path, migrated_pg_url, has_loader, grace, late_runs):
    with (
        PostgresProxy(migrated_pg_url) as proxy,
        deployed(tmp_path, migrated_pg_url, has_loader=has_loader) as shop,
        shop.worker(RELET_URL=proxy.url, RELET_LEASE="3s", RELET_OUTAGE_GRACE=grace),
    ):
        early = shop.tasks.wait.delay("early")
        late = shop.tasks.wait_late.delay("late")
        until(lambda: {"waiting early", "waiting late"} <= set(shop.events()))
        proxy.refuse()
        until(lambda: not any(worker.live for worker in shop.relet.workers.list()))
        until(lambda: ("is being stopped" if late_runs > 1 else "starts no job") in shop.log())
        proxy.restore()
        until(lambda: shop.events().count("waiting late") == late_runs)
        (shop.path / "early").touch()
        (shop.path / "late").touch()

        assert (value(early), value(late)) == (1, 1)
        shop.job(early, "succeeded")
        assert (shop.events().count("waiting early"), shop.events().count("waiting late")) == (1, late_runs)


def test_task_that_ends_in_a_long_outage_continues_its_chain(tmp_path, migrated_pg_url, has_loader):
    with (
        PostgresProxy(migrated_pg_url) as proxy,
        deployed(tmp_path, migrated_pg_url, has_loader=has_loader) as shop,
        shop.worker(RELET_URL=proxy.url, RELET_LEASE="2s"),
    ):
        result = (shop.tasks.wait.s("go") | shop.tasks.add.s(1)).delay()
        shop.await_event("waiting go")
        proxy.refuse()
        (shop.path / "go").touch()
        until(lambda: shop.log().count("unavailable") > 4)  # This is logged once a second.
        proxy.restore()

        assert value(result) == 2
        assert shop.events().count("waiting go") == 1


@pytest.mark.parametrize("pool", ["solo", "threads"])
def test_task_that_holds_the_gil_keeps_its_job(tmp_path, migrated_pg_url, has_loader, pool):
    with deployed(tmp_path, migrated_pg_url, has_loader=has_loader) as shop:
        shop.extend(SEIZE)
        result = shop.celery.send_task("shop.seize")
        with shop.worker(worker_pool=pool, RELET_LEASE="5s"), closing(shop.relet.open_store()) as store:
            job = shop.job(result, "running")
            until(lambda: store.reclaim_expired() or job.state != "running")

            assert (job.state, value(result)) == ("succeeded", 1)
