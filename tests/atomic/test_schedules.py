"""A schedule is saved or deleted in the caller's transaction if the caller asks for that."""

import asyncio
from contextlib import closing

import asyncpg
import psycopg
import pytest
from django.db import connection

from relet import App
from relet.errors import NotFound, UsageError
from relet.testing import relet_test
from tests.atomic.orms import AsyncShop, DjangoShop
from tests.support.actions import work_until_idle
from tests.support.apps import app_with


@pytest.fixture(params=["sqlite", "postgres"])
def shop(request, orm, tmp_path, key):
    """An application whose database holds the store."""
    is_postgres = request.param == "postgres"
    url = request.getfixturevalue("new_migrated_pg_url") if is_postgres else f"sqlite:///{tmp_path}/all.db"
    with app_with(url, keys=key) as app, closing(orm(app, url)) as shop:
        yield shop


def change(shop, method, *args, commits=True, **options):
    """Call `upsert` or `delete` in a request."""
    owner = shop.app.schedules if method == "upsert" else shop.app.schedules["report"]

    def view():
        tx = connection if isinstance(shop, DjangoShop) else shop.request_session
        if isinstance(shop, AsyncShop):
            return shop.wait(getattr(owner, f"a{method}")(*args, tx=tx, **options))
        return getattr(owner, method)(*args, tx=tx, **options)

    return shop.request(view, commits=commits)


def hours(shop):
    return [shop.app.schedules[each.name].upcoming(1)[0].hour for each in shop.app.schedules.list()]


def check_rollbacks(shop):
    upsert = "upsert", "report", shop.ship.call(7)
    change(shop, *upsert, cron="0 8 * * *", commits=False)
    assert hours(shop) == []
    assert change(shop, *upsert, cron="0 8 * * *").changed
    assert not change(shop, *upsert, cron="0 8 * * *").changed
    change(shop, *upsert, cron="0 9 * * *", commits=False)
    change(shop, "delete", commits=False)
    assert hours(shop) == [8]
    assert shop.app.job(shop.app.schedules["report"].trigger()).info().args == {"n": 7}
    change(shop, "delete")
    assert hours(shop) == []
    with pytest.raises(NotFound):
        change(shop, "delete")


def test_change_commits_and_rolls_back_with_the_transaction(shop):
    check_rollbacks(shop)

    acts = [entry.act for entry in shop.app.audit()]
    assert (acts.count("schedules.put"), acts.count("schedules.delete")) == (2, 1)


def test_harness_follows_the_rollback_too(orm, app, tmp_path):
    with closing(orm(app, f"sqlite:///{tmp_path}/shop.db")) as shop, relet_test(app):
        check_rollbacks(shop)


def test_change_without_tx_takes_effect_at_once(one_shop):
    shop = one_shop
    shop.request(lambda: shop.app.schedules.upsert("report", shop.ship.call(), cron="0 8 * * *"), commits=False)

    assert hours(shop) == [8]


def test_transaction_of_another_database_is_refused(one_shop):
    with pytest.raises(UsageError, match="different file"):
        change(one_shop, "upsert", "report", one_shop.ship.call(), every="1h")


def test_async_methods_work_with_and_without_a_drivers_transaction(migrated_pg_url):
    async def main(app):
        report = await app.schedules.aupsert_by_name("report", "ship", {}, cron="0 8 * * *")
        await report.apause("holiday")
        assert await report.aresume()
        await report.adisable()
        assert await report.aenable()
        job_id = await report.atrigger()
        assert [firing.job_id for firing in await report.ahistory()] == [job_id]
        assert len(await report.aupcoming(2)) == 2

        driver = await asyncpg.connect(migrated_pg_url)
        async with driver.transaction():
            await report.adelete(tx=driver)
            assert (await report.astatus()).name == "report"
        await driver.close()
        assert await app.schedules.alist() == []

    with App(migrated_pg_url) as app:
        asyncio.run(main(app))


@pytest.mark.parametrize(("commits", "state"), [(True, "cancelled"), (False, "succeeded")])
def test_queued_run_is_cancelled_only_if_the_deletion_commits(new_migrated_pg_url, commits, state):
    reports = []
    with App(new_migrated_pg_url) as app, psycopg.connect(new_migrated_pg_url) as driver:

        @app.task
        def send_report() -> None:
            reports.append("sent")

        schedule = app.schedules.upsert("report", send_report.call(), cron="0 8 1 1 *")
        job = app.job(schedule.trigger())
        with driver.transaction(force_rollback=not commits):
            schedule.delete(tx=driver)
        work_until_idle(app)
        assert (job.state, len(reports)) == (state, 0 if commits else 1)
