"""Store methods are retried a limited number of times after a transient lock conflict."""

from threading import Thread
from typing import Any

import pytest

from relet.clock import ManualClock
from relet.errors import Contended
from relet.store.db.contention import RETRY_DELAYS_US, SLOW_ATTEMPT_US, retry_transient
from relet.store.db.db_connection import Deadlocked
from tests.store.beds import memory_bed
from tests.store.helpers import put_new


class ContendedMethod:
    """A fake store method that raises a contention error `times` times, each after waiting `waits_us`."""

    def __init__(self, times: int, waits_us: int = 0, error: type[Contended] = Contended) -> None:
        self._error = error
        self.left = times
        self.calls = 0
        self.real_clock = ManualClock()
        self._waits_us = waits_us

    @retry_transient
    def call(self, answer: str) -> str:
        self.calls += 1
        if self.left:
            self.left -= 1
            self.real_clock.advance(self._waits_us)
            raise self._error("Nothing was written.")
        return answer


def test_store_call_that_hits_a_lock_conflict_is_retried_until_it_succeeds():
    method = ContendedMethod(2)

    assert method.call("done") == "done"
    assert method.calls == 3


def test_lock_conflict_that_never_clears_raises_an_error_after_the_last_retry():
    method = ContendedMethod(100)

    with pytest.raises(Contended):
        method.call("done")

    assert method.calls == len(RETRY_DELAYS_US) + 1


def test_store_call_is_not_retried_after_a_long_lock_wait():
    method = ContendedMethod(1, SLOW_ATTEMPT_US + 1)

    with pytest.raises(Contended):
        method.call("done")

    assert method.calls == 1


def test_deadlock_is_retried_even_after_long_wait():
    assert ContendedMethod(1, SLOW_ATTEMPT_US + 1, Deadlocked).call("done") == "done"


def test_commit_to_an_in_memory_database_waits_for_an_open_read_to_finish():
    """SQLite refuses such a commit during a read, and also while another connection is requesting the write lock."""
    bed = memory_bed()
    writer = bed.open()
    reader: Any = bed.open()._db.driver  # type: ignore[attr-defined]  # nothing of ours reads for longer than a moment
    reader.execute("begin")
    reader.execute("select count(*) from sqlite_schema")
    done: list[bytes] = []
    thread = Thread(target=lambda: done.append(put_new(writer)))
    thread.start()
    thread.join(0.1)
    assert thread.is_alive()
    reader.execute("rollback")
    thread.join(10)
    assert len(done) == 1
    bed.close()
