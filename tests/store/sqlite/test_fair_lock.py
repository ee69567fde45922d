"""A connection that writes back to back lets a waiting connection go first."""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event, current_thread, main_thread

import pytest

from relet.runtime.clock import MINUTE, ManualClock
from relet.store.open import open_store
from relet.store.sqlite import db_connection
from relet.store.sqlite.db_connection import ANNOUNCE_AFTER_US, BACK_TO_BACK_US, IGNORE_US, MAX_YIELD_US, FairLock

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it needs abstract socket addresses")


@pytest.fixture
def waiter(tmp_path: Path) -> Iterator[FairLock]:
    lock = FairLock(str(tmp_path), ManualClock())
    yield lock
    lock.stop_waiting()


def test_sqlite_writer_briefly_yields_the_lock_only_when_another_writer_is_waiting(
    tmp_path: Path, waiter: FairLock, monkeypatch: pytest.MonkeyPatch
):
    clock = ManualClock()
    monkeypatch.setattr(db_connection, "pause", clock.advance)
    writer = FairLock(str(tmp_path), clock)

    def yielded_us(gap_us: int = 0) -> int:
        writer.record_commit()
        clock.advance(gap_us)
        began = clock.steady()
        writer.let_waiter_go_first()
        return clock.steady() - began

    waiter.keep_waiting(ANNOUNCE_AFTER_US - 1)
    assert yielded_us() == 0
    waiter.keep_waiting(ANNOUNCE_AFTER_US)
    assert yielded_us(BACK_TO_BACK_US + 1) == 0
    assert [yielded_us(), yielded_us()] == [MAX_YIELD_US, 0]
    clock.advance(IGNORE_US)
    waiter.stop_waiting()
    assert yielded_us() == 0


def test_waiting_writer_gets_the_lock_between_two_transactions_of_a_busy_writer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    is_waiting = Event()
    may_retry = Event()

    def pause(_us: float) -> None:
        if current_thread() is main_thread():  # The busy writer yields.
            may_retry.set()
        else:
            is_waiting.set()
            may_retry.wait()

    url = f"sqlite:///{tmp_path}/jobs.db"
    with closing(open_store(url)) as busy, closing(open_store(url)) as other, ThreadPoolExecutor(1) as pool:
        for name, value in {"ANNOUNCE_AFTER_US": 0, "BACK_TO_BACK_US": MINUTE, "MAX_YIELD_US": MINUTE}.items():
            monkeypatch.setattr(db_connection, name, value)
        monkeypatch.setattr(db_connection, "pause", pause)
        try:
            transaction = busy.begin()
            pool.submit(other.pause_queue, "default", "ann", "", None)
            assert is_waiting.wait(60)
            transaction.commit()

            assert busy.resume_queue("default"), "the other store has paused the queue first"
        finally:
            may_retry.set()
