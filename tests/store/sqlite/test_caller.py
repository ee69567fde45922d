"""Detect whether a call that waits for SQLite's write lock is blocked by the caller's own transaction."""

import asyncio
import sqlite3
import threading
from contextlib import closing
from pathlib import Path

from relet.store.connections.open_transactions import OpenTransactions
from relet.store.sqlite import library


def in_transaction(file: Path, **how: bool) -> sqlite3.Connection:
    connection = sqlite3.connect(file, **how)
    connection.execute("create table orders (id integer)")
    connection.execute("insert into orders values (1)")
    return connection


def test_check_for_open_transactions_ignores_other_database_files(
    tmp_path: Path,
) -> None:
    file = tmp_path.resolve() / "shop.db"
    with closing(in_transaction(file)):
        assert library.caller_has_open_transaction(str(file), {})
        assert not library.caller_has_open_transaction(str(file.with_name("other.db")), {})


def test_transaction_of_the_event_loop_is_not_attributed_to_a_helper_thread(
    tmp_path: Path,
) -> None:
    """An awaited call does not count that transaction, because another async task may end it in the meantime."""
    file = tmp_path.resolve() / "shop.db"
    with closing(in_transaction(file)) as connection:
        made = {id(connection): (str(file), threading.get_ident())}

        async def view() -> tuple[bool, bool]:
            return library.caller_has_open_transaction(str(file), made), await asyncio.to_thread(
                library.caller_has_open_transaction, str(file), made
            )

        assert asyncio.run(view()) == (True, False)


def test_deadlock_check_does_not_query_a_connection_that_threads_share(tmp_path: Path) -> None:
    """`sqlite3` raises MemoryError if another thread closes the connection during the statement."""
    file, statements = tmp_path.resolve() / "shop.db", []
    with closing(in_transaction(file, check_same_thread=False)) as connection:
        connection.set_trace_callback(statements.append)
        assert not library.caller_has_open_transaction(str(file), {})
        assert statements == []


def test_lock_timeout_error_blames_a_transaction_only_if_it_holds_the_lock() -> None:
    class Connection:
        url = location = "shop.db"
        in_long_transaction = False

        def close(self) -> None: ...

    transactions, other = OpenTransactions(lambda **_: None), Connection()
    transactions.begin(other)
    assert "find the program" in transactions.lock_timeout_message(Connection())
    other.in_long_transaction = True
    assert "ctx.transaction()" in transactions.lock_timeout_message(Connection())
