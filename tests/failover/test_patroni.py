"""Inject each kind of fault into PostgreSQL under Patroni. One test runs them all, as the servers are slow to start.

`RELET_TEST_WHOLE_TTL=1 pytest -s tests/failover/test_patroni.py` prints how long each fault stalls an enqueue. With that
variable, the test waits for the failed primary's lock to expire, as in production, instead of deleting it.
"""

import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from signal import SIGKILL, SIGSTOP

import psycopg
import pytest

from relet import App
from relet.clock import SystemClock
from relet.operations.cluster import health_at
from relet.operations.doctor.examine import check_store
from relet.records.cluster import ClusterHealth
from relet.store.postgres.open import migrate_postgres, open_postgres
from tests.failover.patroni import TIMEOUT_SECONDS, Machine, Patroni, http_request, three_servers
from tests.failover.traffic import LEASE_SECONDS, traffic
from tests.support.units import SECOND
from tests.support.waiting import until


def health(cluster: Patroni, wanted: Callable[[ClusterHealth], object]) -> ClusterHealth:
    return until(lambda: found if wanted(found := health_at(cluster.url())) else None, TIMEOUT_SECONDS, 0.5)


def replaced(cluster: Patroni, primary: Machine) -> ClusterHealth:
    return health(cluster, lambda found: found.is_healthy and found.leader != primary.address)


def role_of(machine: Machine, found: ClusterHealth) -> str:
    return next(node.role for node in found.nodes if node.address == machine.address)


def port_chosen(url: str) -> int:
    with closing(open_postgres(url)) as store:
        return store.db.wire.connection.info.port


def only_patroni_dies(cluster: Patroni, primary: Machine, _standby: Machine) -> None:
    primary.signal(SIGKILL, postgres=False)
    cluster.expire_leader()

    found = health(cluster, lambda found: role_of(primary, found) == "stale")

    assert f"Stop PostgreSQL on {primary.address}" in found.advice[0]
    with psycopg.connect(cluster.url(first=primary), target_session_attrs="read-write") as plain:
        assert plain.info.port == primary.port, "libpq alone takes the deposed one"
    until(
        lambda: port_chosen(cluster.url(first=primary) + "?application_name=new") != primary.port, TIMEOUT_SECONDS, 0.5
    )


def planned_switchover(cluster: Patroni, primary: Machine, standby: Machine) -> None:
    def is_done() -> bool:  # Patroni refuses until it has seen the standby healthy
        http_request(primary.api, "/switchover", {"leader": primary.name, "candidate": standby.name})
        return health_at(cluster.url()).leader not in (primary.address, None)

    until(is_done, TIMEOUT_SECONDS, 0.5)


def postgresql_is_killed(_cluster: Patroni, primary: Machine, _standby: Machine) -> None:
    primary.signal(SIGKILL, patroni=False)


def the_synchronous_standby_dies(cluster: Patroni, _primary: Machine, standby: Machine) -> None:
    standby.signal(SIGKILL)

    found = health(cluster, lambda found: found.is_healthy and found.node_count == 2)

    assert (role_of(standby, found), found.may_fail) == ("down", 0)
    assert found.summary.endswith("no further one may fail")


def the_primary_machine_dies(cluster: Patroni, primary: Machine, _standby: Machine) -> None:
    primary.signal(SIGKILL)
    cluster.expire_leader()

    assert role_of(primary, replaced(cluster, primary)) == "down"


def the_primary_freezes(cluster: Patroni, primary: Machine, _standby: Machine) -> None:
    primary.signal(SIGSTOP)
    cluster.expire_leader()
    replaced(cluster, primary)

    began = time.monotonic()
    assert port_chosen(cluster.url(first=primary) + "?connect_timeout=3600") != primary.port
    print(f"first connection past a silent host: {time.monotonic() - began:.1f} s")


FAULTS = (
    only_patroni_dies,
    planned_switchover,
    postgresql_is_killed,
    the_synchronous_standby_dies,
    the_primary_machine_dies,
    the_primary_freezes,
)


def check_leases(app: App) -> None:
    """Assert that no session was lost, and that no lease has more than its full duration left on the
    current primary.
    """
    with closing(open_postgres(app.url)) as store:
        sql = "select ended_at, lease_until - relet.lease_clock() from relet.session"
        sessions = store.db.wire.connection.execute(sql).fetchall()
    assert sessions
    assert all(ended is None and 0 < left <= LEASE_SECONDS * SECOND for ended, left in sessions), sessions


def check_whole(cluster: Patroni, app: App) -> None:
    found = health(cluster, lambda found: found.may_fail)
    assert found.summary == f"3 of 3 nodes, {found.leader} leads: any one may fail"
    assert [round(node.clock_offset_seconds / 60) for node in found.nodes] == [0, 10, -10]
    with app._shared_store.use() as store:
        assert "clocks" in {
            one.check for one in check_store(store, app.settings, SystemClock()) if one.level == "warning"
        }
    as_admin = health_at(cluster.url().replace("shop:", "postgres:"))
    assert {node.synchronous for node in as_admin.nodes} == {None, True, False}


@pytest.mark.system
def test_no_job_is_lost_or_repeated_when_one_of_three_database_servers_fails(tmp_path: Path):
    with three_servers() as cluster:
        url = cluster.url(first=cluster.whole()[0])
        migrate_postgres(url)
        with traffic(url, tmp_path) as jobs:
            jobs.assert_progress()
            check_whole(cluster, jobs.app)
            for fault in FAULTS:
                roles, began = cluster.whole(), time.monotonic()
                fault(cluster, *roles)
                jobs.assert_progress()
                check_leases(jobs.app)
                print(f"{fault.__name__}: longest pause {jobs.longest_pause(began):.1f} s")
            cluster.whole()
            jobs.assert_progress()
            print(f"{len(jobs.acknowledged)} jobs acknowledged")
