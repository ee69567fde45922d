"""Atomic and plain jobs on an application's database behind PgBouncer in transaction mode."""

from contextlib import closing, suppress

import psycopg
import pytest
from sqlalchemy import exc

from tests.atomic.orms import ORMS, DjangoShop
from tests.store.postgres.test_pooler import pooler
from tests.support.programs import require_program
from tests.support.waiting import WAIT_SECONDS

pytestmark = pytest.mark.system

JOBS = 40


@pytest.fixture
def pooled_url(pg_url, tmp_path):
    settings = "max_prepared_statements = 200\n"
    with pooler(require_program("pgbouncer-recent"), pg_url, tmp_path, "transaction", settings) as url:
        yield url


@pytest.mark.parametrize("name", ORMS)
def test_jobs_that_roll_back_write_exactly_once(name, app, pooled_url):
    with closing(ORMS[name](app, pooled_url)) as shop:

        @shop.task(retry=1)
        def pay(number: int) -> None:
            with suppress(KeyError, exc.DBAPIError), shop.savepoint():
                shop.write("discarded")
                if number % 2 and name != "django":
                    shop.execute("select 1 / 0")
                raise KeyError
            shop.write(f"{number:02}")

        with app.worker():
            for job in app.enqueue_many(pay.call(number) for number in range(JOBS)):
                job.result(WAIT_SECONDS)

        assert shop.entries() == [f"{number:02}" for number in range(JOBS)]


@pytest.mark.parametrize("max_age", [0, 600])
def test_django_jobs_do_not_reset_the_sessions_of_other_clients(app, pooled_url, max_age):
    with closing(DjangoShop(app, pooled_url, CONN_MAX_AGE=max_age)) as shop:
        with psycopg.connect(pooled_url) as other:
            other.execute("select pg_advisory_lock(4242)")
        task = shop.task(atomic=False, retry=1)(lambda: shop.write("payment"))
        with app.worker(slots=1):
            for _ in range(10):
                task.enqueue().result(WAIT_SECONDS)

        assert shop.sql("select count(*) from pg_locks where objid = 4242") == [(1,)]
