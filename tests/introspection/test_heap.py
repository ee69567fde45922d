"""Check what Relet assumes about the internals of the garbage collector."""

import sqlite3
from contextlib import closing

from relet.introspection.heap import live_files, live_instances


def test_connections_and_files_are_found(tmp_path):
    with closing(sqlite3.connect(":memory:")) as connection, (tmp_path / "log").open("w") as file:
        assert connection in live_instances(sqlite3.Connection)
        assert file in live_files()
