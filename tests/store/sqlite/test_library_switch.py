"""Test two threads that switch one file from apsw to `sqlite3` at the same time."""

import sqlite3
from contextlib import nullcontext
from pathlib import Path

import pytest

from relet.store.sqlite.library import LIBRARIES


@pytest.mark.parametrize("has_reopened", [True, False])
def test_switch_waits_for_a_busy_connection_only_while_it_uses_apsw(tmp_path: Path, has_reopened: bool) -> None:
    file = tmp_path / "jobs.db"

    class BusyConnection:
        def close_between_transactions(self, timeout_s: float) -> str:
            if has_reopened:
                assert not LIBRARIES.register_apsw_user(file, self)
            return "it is busy"

    connection = BusyConnection()
    assert LIBRARIES.register_apsw_user(file, connection)
    with nullcontext() if has_reopened else pytest.raises(sqlite3.OperationalError, match="it is busy"):
        LIBRARIES.switch_to_sqlite3(file)
