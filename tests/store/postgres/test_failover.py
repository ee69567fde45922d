"""Check how PostgreSQL timelines select the primary host, and how promoting a standby affects leases.

One server simulates all hosts, with timelines and clocks that the tests set. Real promotions are tested in
tests/failover.
"""

from collections.abc import Callable, Iterator
from contextlib import closing
from urllib.parse import urlsplit

import psycopg
import pytest
from msgspec.structs import replace
from psycopg.conninfo import make_conninfo

from relet.clock import SECOND, ManualClock
from relet.store.postgres import reconnect
from relet.store.postgres.address import Address
from relet.store.postgres.hosts import REFRESH_US, TIMELINE_MEMORY_US, Hosts
from relet.store.postgres.node_status import confirmations
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import Worker, put_new
from tests.store.postgres.conftest import Raw
from tests.store.postgres.test_hosts import multi_host_url
from tests.support.proxy import PostgresProxy
from tests.support.waiting import until

Open = Callable[..., PostgresStore]


class SimulatedServers:
    """Simulate several servers on one database. A connection's application name selects the simulated server."""

    def __init__(self, raw: Raw, url: str) -> None:
        self._raw = raw
        raw.execute(f"""
            create table public.timelines as select unnest(array['relet', 'one', 'two']) as server, 1 as timeline, 7 as system;
            create function public.pg_walfile_name(pg_lsn) returns text language sql as $$
                select lpad(to_hex(timeline), 8, '0') from public.timelines where server = current_setting('application_name') $$;
            create function public.pg_control_system(out system_identifier integer) language sql as $$
                select system from public.timelines where server = current_setting('application_name') $$;
            alter database "{urlsplit(url).path[1:]}" set search_path = public, pg_catalog""")

    def promote(self, timeline: int, server: str = "relet") -> None:
        self._raw.execute("update public.timelines set timeline = %s where server = %s", (timeline, server))

    def upgrade(self, server: str) -> None:
        self._raw.execute("update public.timelines set timeline = 1, system = 8 where server = %s", (server,))

    def set_clock(self, seconds: int) -> None:
        self._raw.execute(
            f"create or replace function relet.lease_clock() returns bigint language sql as 'select {seconds * SECOND}'"
        )


@pytest.fixture
def servers(raw: Raw, url: str) -> SimulatedServers:
    return SimulatedServers(raw, url)


@pytest.fixture
def proxy(url: str) -> Iterator[PostgresProxy]:
    with PostgresProxy(url) as proxy:
        yield proxy


def server(url: str, name: str) -> Address:
    address = Address.parse(url)
    return replace(address, conninfo=make_conninfo(address.conninfo, application_name=name))


def test_periodic_check_of_the_hosts_detects_that_a_standby_has_become_the_primary(servers: SimulatedServers, url: str):
    clock, one, two = ManualClock(), server(url, "one"), server(url, "two")
    servers.promote(9, "one")
    hosts = Hosts((one, two), clock)
    until(lambda: hosts.primary() == one)

    servers.promote(10, "two")
    until(lambda: clock.advance(REFRESH_US) or hosts.is_superseded(9))

    assert hosts.primary() == two


def test_client_does_not_fall_back_to_the_old_primary_right_after_a_failover(
    servers: SimulatedServers, url: str, proxy: PostgresProxy
):
    """It accepts the old primary again after a time limit."""
    clock, one, two = ManualClock(), server(url, "one"), server(proxy.url, "two")
    servers.promote(2, "two")
    hosts = Hosts((one, two), clock)
    until(lambda: hosts.primary() == two)
    proxy.refuse()
    hosts.suspect_failover()

    with pytest.raises(psycopg.OperationalError, match="deposed, on timeline 1 after 2"):
        hosts.primary()
    clock.advance(TIMELINE_MEMORY_US + 1)
    assert hosts.primary() == one


def test_upgraded_server_is_accepted_as_soon_as_the_former_primary_is_gone(
    servers: SimulatedServers, url: str, proxy: PostgresProxy
):
    one, two = server(url, "one"), server(proxy.url, "two")
    servers.promote(2, "two")
    servers.upgrade("one")
    hosts = Hosts((one, two), ManualClock())
    until(lambda: hosts.primary() == two)
    proxy.refuse()
    hosts.suspect_failover()

    assert hosts.primary() == one
    assert not hosts.is_superseded(1)


@pytest.mark.slow
def test_unresponsive_host_does_not_delay_connecting(url: str, proxy: PostgresProxy, open_store: Open):
    proxy.blackhole()

    assert open_store(multi_host_url(proxy.url, url, "?connect_timeout=3600")).now() > 0


@pytest.mark.slow
@pytest.mark.parametrize("skew", [600, -600])
@pytest.mark.parametrize("pooled", [False, True])
def test_failover_renews_worker_leases_correctly_despite_clock_skew(
    servers: SimulatedServers, url: str, open_store: Open, monkeypatch: pytest.MonkeyPatch, skew: int, pooled: bool
):
    monkeypatch.setattr(reconnect, "POOLED_TIMELINE_CHECK_US", -1)
    servers.set_clock(1000)
    store = open_store(f"{url}?pooler={int(pooled)}")
    put_new(store)
    worker = Worker(store, lease_us=90 * SECOND)
    worker.take()

    servers.promote(2)
    servers.set_clock(1000 + skew)
    if not pooled:  # A connection to a pooler survives the failover of the server behind it.
        store.db.close()

    assert store.poll_session(worker.id).live
    servers.set_clock(1089 + skew)
    assert open_store().reclaim_expired() == []
    servers.set_clock(1090 + skew)
    assert [one.returned for one in open_store().reclaim_expired()] == [1]


@pytest.mark.slow
def test_server_is_still_used_when_its_replication_timeline_cannot_be_read(
    servers: SimulatedServers, raw: Raw, url: str, proxy: PostgresProxy, open_store: Open
):
    raw.execute("drop table public.timelines")

    with closing(open_store(multi_host_url(proxy.url, url))) as store:
        assert put_new(store) == Worker(store).take().job_id


@pytest.mark.parametrize(
    ("place", "hosts"),
    [
        ("a/db", ["a"]),
        ("a,b:6432/db", ["a", "b:6432"]),
        ("a,b/db?port=7", ["a:7", "b:7"]),
        ("/db?host=/run/a,::1&port=1,2", ["/run/a:1", "[::1]:2"]),
    ],
)
def test_multi_host_postgres_url_is_split_into_its_hosts(place: str, hosts: list[str]):
    assert [one.host for one in Address.parse(f"postgresql://{place}").servers()] == hosts


@pytest.mark.parametrize(
    ("wanted", "expected"),
    [
        ("", (0, 0)),
        ("PG1", (1, 1)),
        ("gone", (1, 0)),
        ("*", (1, 2)),
        ('ANY 2 (pg1, "pg-2")', (2, 2)),
        ("2 (pg1,x)", (2, 1)),
    ],
)
def test_synchronous_standby_setting_is_interpreted_by_the_rules_of_postgres(wanted: str, expected: tuple[int, int]):
    assert confirmations(wanted, ["pg1", "pg-2"]) == expected
