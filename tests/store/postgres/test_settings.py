"""Default settings of the database or the role do not change the behaviour of the store's methods."""

from collections.abc import Callable
from threading import Thread
from urllib.parse import urlsplit

import pytest

from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.store.port.values import SessionStats
from relet.store.postgres.db_connection import prepare
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import LEASE_US, Worker, decide, new, news, put
from tests.store.postgres.conftest import Raw

Open = Callable[..., PostgresStore]

STRICTER = ("repeatable read", "serializable")
ODD = {
    "default_transaction_isolation": "serializable",
    "default_transaction_deferrable": "on",
    "search_path": "nowhere",
    "client_encoding": "latin1",
    "enable_nestloop": "off",
    "enable_indexscan": "off",
    "timezone": "Asia/Kathmandu",
    "datestyle": "German, DMY",
    "bytea_output": "escape",
    "standard_conforming_strings": "off",
}


def set_database_defaults(raw: Raw, url: str, settings: dict[str, str]) -> None:
    """Set the defaults for all future connections to this database."""
    for name, value in settings.items():
        raw.execute(f"""alter database "{urlsplit(url).path[1:]}" set {name} = '{value}'""".encode())


def isolation(store: PostgresStore) -> object:
    """Return the isolation level of a statement that runs as its own transaction."""
    statement = prepare("isolation", "select current_setting('transaction_isolation')", "relet")
    with store._db.single_write() as tx:
        return tx.execute(statement, []).rows[0][0]


@pytest.mark.slow
@pytest.mark.parametrize("level", STRICTER)
@pytest.mark.parametrize("pooler", ["", "?pooler=1"])
def test_store_uses_read_committed_isolation_regardless_of_the_database_default(
    raw: Raw, url: str, open_store: Open, level: str, pooler: str
):
    set_database_defaults(raw, url, {"default_transaction_isolation": level})
    store = open_store(url + pooler)

    assert [isolation(store) for _ in range(2)] == ["read committed"] * 2
    left_open = "select count(*) from pg_stat_activity where datname = current_database() and state like 'idle in%'"
    assert raw.execute(left_open).fetchone() == (0,)


@pytest.mark.parametrize("pooler", ["", "?pooler=1"])
def test_lease_renewal_survives_a_concurrent_write_when_postgres_defaults_to_serializable(
    raw: Raw, url: str, open_store: Open, pooler: str
):
    set_database_defaults(raw, url, {"default_transaction_isolation": "serializable"})
    worker = Worker(open_store(url + pooler))
    lives: list[bool] = []
    renewal = Thread(target=lambda: lives.append(worker.store.renew(worker.id, LEASE_US, SessionStats()).live))
    with raw.transaction():
        raw.execute("update relet.session set rss_bytes = 1")
        renewal.start()
        while not raw.execute("select 1 from pg_locks where not granted").fetchone():
            assert renewal.is_alive()
    renewal.join()

    assert lives == [True]


@pytest.mark.slow
@pytest.mark.parametrize("pooler", ["", "?pooler=1"])
def test_jobs_run_normally_despite_unusual_default_settings_of_the_database(
    raw: Raw, url: str, open_store: Open, pooler: str
):
    set_database_defaults(raw, url, ODD)
    worker = Worker(open_store(url + pooler))
    put(worker.store, *news(3, args='{"who":"Zoë 🦊 \\\\"}'), new(unique="k"), new(delay_us=1))
    worker.store.promote(10)
    claims = worker.claim()
    assert {claim.args for claim in claims} == {'{"who":"Zoë 🦊 \\\\"}', "{}"}
    failed, *others = claims
    settles = [decide(failed, Ended.FAILURE), *(decide(claim, Ended.SUCCESS) for claim in others)]
    assert set(worker.turn(settles).answers) == {SettleAnswer.ACCEPTED}
    worker.store.prune(0, 0, 10)
    assert worker.leave() is not None
