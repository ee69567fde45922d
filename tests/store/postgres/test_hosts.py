"""With several hosts in the URL, the store connects to the writable one, also after a switchover."""

from urllib.parse import urlsplit

import psycopg
import pytest

from relet.clock import SECOND
from relet.errors import StoreUnavailable
from relet.store.db.tables import newest
from relet.store.postgres.open import migrate_postgres, open_postgres
from tests.store.helpers import put_new
from tests.support.postgres import PostgresServer
from tests.support.proxy import PostgresProxy


def multi_host_url(first: str, second: str, extra: str = "") -> str:
    """Combine the URLs of two servers into one multi-host URL."""
    one, two = urlsplit(first), urlsplit(second)
    return f"postgresql://postgres@{one.hostname}:{one.port},{two.hostname}:{two.port}{two.path}{extra}"


def test_host_that_refuses_connections_is_skipped(url: str):
    with PostgresProxy(url) as dead:
        dead.refuse()
        store = open_postgres(multi_host_url(dead.url, url))

        assert store.now() > 0
        store.close()


@pytest.mark.slow
def test_unresponsive_host_is_skipped(url: str):
    """The host never answers, and its timeout is so long that the store must connect without waiting for it."""
    with PostgresProxy(url) as dead:
        dead.blackhole()
        store = open_postgres(multi_host_url(dead.url, url, "?connect_timeout=3600"))

        assert store.now() > 0
        store.close()


@pytest.mark.slow
def test_read_only_host_is_skipped(url: str, own_pg: PostgresServer):
    own_pg.create_database()
    name = urlsplit(url).path.removeprefix("/")
    with psycopg.connect(own_pg.admin_url, autocommit=True) as admin:
        admin.execute(f'create database "{name}"')
    own_pg.make_read_only()
    store = open_postgres(multi_host_url(own_pg.url(name), url))

    put_new(store)
    store.close()


def test_store_switches_to_the_second_host_after_the_first_fails(url: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("relet.store.db.contention.SLOW_ATTEMPT_US", 100 * SECOND)  # A slow attempt is not retried.
    with PostgresProxy(url) as first, PostgresProxy(url) as second:
        store = open_postgres(multi_host_url(first.url, second.url))
        put_new(store)
        first.refuse()

        assert store.now() > 0
        store.close()


def test_store_is_unavailable_when_all_hosts_are_down(url: str):
    with PostgresProxy(url) as first, PostgresProxy(url) as second:
        first.refuse()
        second.refuse()

        with pytest.raises(StoreUnavailable, match="Check the server and the URL"):
            open_postgres(multi_host_url(first.url, second.url))


@pytest.mark.slow
def test_migration_accepts_multi_host_url(pg_url: str):
    with PostgresProxy(pg_url) as dead:
        dead.refuse()

        assert migrate_postgres(multi_host_url(dead.url, pg_url)) == newest("postgres")
