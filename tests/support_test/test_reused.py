"""The database that serves test after test is made anew when one has changed it, and only then."""

import os
from collections.abc import Iterator

import psycopg
import pytest

from relet.store.postgres.open import migrate_postgres
from tests.support.postgres import Databases
from tests.support.postgres_session import OUTSIDE_URL
from tests.support.reused import ReusedDatabase

pytestmark = pytest.mark.skipif(bool(os.environ.get(OUTSIDE_URL)), reason="the tests may make no roles there")


@pytest.fixture
def own(pg: Databases) -> Iterator[ReusedDatabase]:
    made = ReusedDatabase(pg, pg.template("migrated", migrate_postgres))
    yield made
    made.drop()


def name_of(url: str) -> str:
    return url.rpartition("/")[2]


def test_only_a_setting_of_its_own_has_it_made_anew(own: ReusedDatabase, pg: Databases, pg_url: str) -> None:
    with psycopg.connect(pg.admin_url, autocommit=True) as admin:
        with own.lent() as first:
            admin.execute(f"alter database {name_of(pg_url)} set default_transaction_read_only = on".encode())
        with own.lent() as second:
            admin.execute(f"alter database {name_of(pg_url)} reset all".encode())
            admin.execute(f"alter database {name_of(second)} set default_transaction_read_only = on".encode())
        with own.lent() as third:
            assert name_of(first) == name_of(second) != name_of(third)
