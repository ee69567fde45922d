"""When `sqlite3` opens a file, the apsw connections to that file are asked to close it."""

import sqlite3

from relet.store.sqlite.library import LIBRARIES


def test_switching_sqlite_drivers_closes_the_old_connection_only_once(tmp_path):
    file, requests = tmp_path / "jobs.db", []

    class Quick:
        def close_between_transactions(self, timeout):
            requests.append(timeout)
            if (
                len(requests) == 1
            ):  # Reopen as the connection's own thread would, before the requesting thread continues.
                assert not LIBRARIES.register_apsw_user(file, self)
                sqlite3.connect(file).close()
            return ""

    holder = Quick()
    assert LIBRARIES.register_apsw_user(file, holder)

    sqlite3.connect(file).close()

    assert len(requests) == 1
