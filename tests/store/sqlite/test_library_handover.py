"""When `sqlite3` opens a file, the apsw connections to that file are asked to close it."""

import sqlite3

from relet.store.sqlite.library import LIBRARIES


def test_apsw_connection_is_asked_to_close_only_once_when_sqlite3_opens_the_same_file(tmp_path):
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
