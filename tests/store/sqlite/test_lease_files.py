"""Test leases that are extended in a file beside the database."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from relet.clock import SECOND, ManualClock
from relet.store.port.store import Store
from relet.store.port.values import SessionInfo
from relet.store.sqlite.open import open_sqlite
from tests.support.sqlite import put_database

LEASE = 90 * SECOND
EXTENDED = b"e" * 16
SILENT = b"s" * 16


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def store(tmp_path: Path, clock: ManualClock) -> Iterator[Store]:
    """Provide two sessions whose rows have just lapsed. One has a file that lasts for another half of a lease."""
    put_database(tmp_path / "jobs.db")
    with closing(open_sqlite(f"sqlite:///{tmp_path}/jobs.db", clock)) as store:
        for session_id in (EXTENDED, SILENT):
            store.open_session(SessionInfo(session_id, "w", "h", 7, (), ("t",)), LEASE)
        clock.advance(LEASE // 2)
        assert store.extend_lease_in_file(EXTENDED, LEASE)
        clock.advance(LEASE // 2)
        yield store


def reclaimed(store: Store) -> set[bytes]:
    return {ended.session_id for ended in store.reclaim_expired()}


def test_reclaim_spares_a_session_until_its_extension_ends(store: Store, clock: ManualClock, tmp_path: Path) -> None:
    clock.advance(LEASE // 2 - 1)
    assert reclaimed(store) == {SILENT}
    clock.advance(1)
    assert reclaimed(store) == {EXTENDED}
    assert not list(tmp_path.glob("*-lease-*"))


def test_poll_reports_an_extended_lease_as_live(store: Store) -> None:
    assert store.poll_session(EXTENDED).live
    assert not store.poll_session(SILENT).live


def test_helper_can_move_an_extension_into_the_row(store: Store, clock: ManualClock) -> None:
    assert store.extend_lease(EXTENDED, LEASE)
    assert not store.extend_lease(SILENT, LEASE)
    clock.advance(LEASE - 1)
    assert reclaimed(store) == {SILENT}


@pytest.mark.parametrize("method", ["reclaim", "end_session"])
def test_extension_neither_delays_nor_undoes_the_end_of_a_worker(store: Store, tmp_path: Path, method: str) -> None:
    assert getattr(store, method)(EXTENDED, "gone") is not None
    assert not list(tmp_path.glob("*-lease-*"))
    store.extend_lease_in_file(EXTENDED, LEASE)
    assert not store.poll_session(EXTENDED).live


def test_extension_does_not_outlast_a_reboot(store: Store, clock: ManualClock) -> None:
    clock.reboot()
    assert reclaimed(store) == {EXTENDED, SILENT}


def test_file_that_cannot_be_written_extends_nothing(store: Store, tmp_path: Path) -> None:
    (tmp_path / f"jobs.db-lease-{SILENT.hex()}").mkdir()
    assert not store.extend_lease_in_file(SILENT, LEASE)
    assert reclaimed(store) == {SILENT}


@pytest.mark.parametrize("end", [ManualClock.reboot, lambda clock: clock.advance(LEASE // 2)])
def test_worker_is_listed_as_live_until_its_extension_ends(store: Store, clock: ManualClock, end) -> None:
    listed = {row.id: (row.live, row.waits_for_lock) for row in store.insights.sessions()}
    assert listed == {EXTENDED: (True, True), SILENT: (False, False)}
    end(clock)
    assert not any(row.live or row.waits_for_lock for row in store.insights.sessions())
