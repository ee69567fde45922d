"""A full NOTIFY queue on the server must not make commits or jobs fail."""

from collections.abc import Iterator
from itertools import count
from random import Random

import psycopg
import pytest

from relet.errors import Contended, StoreError
from relet.job.job import After
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.store.postgres.open import migrate_postgres, open_postgres
from relet.store.postgres.store import PostgresStore
from relet.work.claiming.actions import Failure
from relet.work.connection import classify_error
from tests.store.helpers import Worker, decide, new, put, put_new
from tests.store.postgres.test_notifier import Sleeper
from tests.support.postgres import PostgresServer, PostgresUnavailable


@pytest.fixture(scope="module")
def small_pg() -> Iterator[PostgresServer]:
    """Start a server whose NOTIFY queue holds only a few dozen notifications."""
    try:
        server = PostgresServer.launch(settings={"max_notify_queue_pages": "64"})
    except PostgresUnavailable as reason:
        pytest.skip(f"needs PostgreSQL 17 or newer: {reason}")
    with server:
        yield server


@pytest.fixture
def small_url(small_pg: PostgresServer) -> str:
    url = small_pg.url(small_pg.create_database())
    migrate_postgres(url)
    return url


@pytest.fixture
def full_queue(small_pg: PostgresServer, small_url: str) -> Iterator[psycopg.Connection[tuple[object, ...]]]:
    """Fill the NOTIFY queue behind a listener with an open transaction.

    The queue stays full until that transaction ends.
    """
    with psycopg.connect(small_url) as listener, psycopg.connect(small_url, autocommit=True) as other:
        listener.execute("listen elsewhere")
        listener.commit()
        # This frees the notifications that an earlier test left behind.
        listener.execute("select pg_notification_queue_usage()")
        with pytest.raises(psycopg.errors.ProgramLimitExceeded):
            _notify_for_ever(other)
        yield listener


def _notify_for_ever(connection: psycopg.Connection[tuple[object, ...]]) -> None:
    for n in count():
        connection.execute("select pg_notify('elsewhere', %s)", (f"{n:07900}",))


@pytest.fixture
def stores(small_url: str) -> Iterator[list[PostgresStore]]:
    opened = [open_postgres(small_url) for _ in range(2)]
    yield opened
    for store in opened:
        store.close()


@pytest.mark.slow
def test_jobs_can_be_claimed_and_finished_while_the_servers_notify_queue_is_full(
    stores: list[PostgresStore], full_queue: psycopg.Connection[tuple[object, ...]]
):
    store, other = stores
    sleeper = Sleeper(other)
    parent = put_new(store)
    (child,) = put(store, new(after=(After(parent),)))
    (claim,) = sleeper.claim()

    assert Worker(store, "second").claim() == ()
    assert sleeper.settle(decide(claim, Ended.SUCCESS)) == (SettleAnswer.ACCEPTED,)
    assert [one.job_id for one in sleeper.claim()] == [child]


def test_notifications_resume_when_notify_queue_has_space(
    stores: list[PostgresStore], full_queue: psycopg.Connection[tuple[object, ...]]
):
    store, other = stores
    sleeper = Sleeper(other)
    put_new(store)
    assert not sleeper.is_woken(0.2)
    assert len(sleeper.claim()) == 1
    assert sleeper.claim() == ()
    sleeper.notifier.take()

    full_queue.commit()
    full_queue.close()
    put_new(store)

    assert sleeper.is_woken()


@pytest.mark.slow
def test_commit_that_hits_full_notify_queue_raises_retryable_error(
    stores: list[PostgresStore], full_queue: psycopg.Connection[tuple[object, ...]], small_url: str
):
    """The queue can fill up between the capacity check and the commit."""
    store, other = stores
    with psycopg.connect(small_url, autocommit=True) as admin:
        admin.execute("create or replace function relet.may_ring() returns boolean language sql as 'select true'")
    Sleeper(other)

    with pytest.raises(StoreError) as refused:
        put_new(store)

    assert type(refused.value) is Contended
    assert classify_error(refused.value) is Failure.NOTHING


@pytest.mark.slow
def test_oversized_unique_key_is_reported_as_a_data_error(
    stores: list[PostgresStore], full_queue: psycopg.Connection[tuple[object, ...]]
):
    noise = Random(1).randbytes(8_000).hex()

    with pytest.raises(StoreError, match="index row") as refused:
        put_new(stores[0], unique=noise)

    assert classify_error(refused.value) is Failure.DATA
