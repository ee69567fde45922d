"""When the application opens the store's file too, only one SQLite library uses it at a time and no write is lost."""

import asyncio
import os
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import apsw
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from relet import App, Job
from relet.errors import UsageError
from relet.store.sqlite.driver import has_wal_reset_bug

PROGRAM = """
import os, sqlite3, sys, threading
from contextlib import closing

if sys.argv[2] == "before":
    mine = sqlite3.connect(sys.argv[1])
    mine.execute("create table orders (id integer primary key, line text)")

from relet import App, Context

app, done = App("sqlite:///" + sys.argv[1]), []

@app.task(name="book")
def book(ctx: Context, line: int) -> None:
    if line % 2:
        with ctx.transaction() as db:
            db.execute("insert into orders (line) values (?)", (f"booked {line}",))
    else:
        with closing(sqlite3.connect(sys.argv[1], timeout=60)) as db, db:
            db.execute("insert into orders (line) values (?)", (f"booked {line}",))

if sys.argv[2] == "after":
    with app.transaction() as db:
        db.execute("create table orders (id integer primary key, line text)")

def visit(visitor):
    for line in range(8):
        with closing(sqlite3.connect(sys.argv[1], timeout=60)) as db, db:
            db.execute("insert into orders (line) values (?)", (f"{visitor}/{line}",))
        done.append(book.enqueue(8 * visitor + line))

def serve():
    visitors = [threading.Thread(target=visit, args=(visitor,)) for visitor in range(4)]
    for visitor in visitors: visitor.start()
    for visitor in visitors: visitor.join()

with app.worker(slots=4):
    serve()
    for job in done: job.result("60s")
if sys.argv[2] == "after":
    for _ in range(2):
        if os.fork() == 0:
            done.clear()
            serve()
            app.close()
            os._exit(len(done) != 32)
    assert [os.wait()[1] for _ in range(2)] == [0, 0]
app.close()
"""


@pytest.mark.slow
@pytest.mark.parametrize("opens", ["before", "after"])
def test_concurrent_application_and_job_writes_are_all_kept(tmp_path: Path, opens: str) -> None:
    file = tmp_path / "shop.db"
    subprocess.run([sys.executable, "-c", PROGRAM, str(file), opens], check=True, timeout=300)

    with closing(sqlite3.connect(file)) as db:
        assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
        count = dict(db.execute("select line like 'booked%', count(*) from orders group by 1"))
        jobs = db.execute("select count(*) from relet_job").fetchone()[0]
    runs = 3 if opens == "after" else 1
    assert (count, jobs) == ({0: 32 * runs, 1: 32}, 32 * runs)


FORKS = """
import os, sqlite3, subprocess, sys
from relet import App

app, mine = App("sqlite:///" + sys.argv[1]), sqlite3.connect(sys.argv[1], timeout=60)

@app.task(name="book")
def book(line: int) -> None: ...

mine.execute("create table orders (line integer)")
app.open()
go, children = os.pipe(), []
for _ in range(2):
    if os.fork() == 0:
        os.close(go[1])
        os.read(go[0], 1)  # until the parent has let go of the file
        for line in range(20):
            with mine: mine.execute("insert into orders values (?)", (line,))
            book.enqueue(line)
            if line == 10: subprocess.run([sys.executable, "-c", READ_ORDERS, sys.argv[1]], check=True)
        os._exit(0)
app.close(); mine.close()
subprocess.run([sys.executable, "-c", READ_ORDERS, sys.argv[1]], check=True)
os.close(go[1])
assert [os.wait()[1] for _ in range(2)] == [0, 0]
"""
READ_ORDERS = (
    "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); db.execute('select * from orders').fetchall(); db.close()"
)


@pytest.mark.slow
def test_forked_child_keeps_its_writes_when_the_parent_closes_the_connection(tmp_path: Path) -> None:
    file = tmp_path / "shop.db"
    subprocess.run(
        [sys.executable, "-c", f"READ_ORDERS = {READ_ORDERS!r}\n{FORKS}", str(file)], check=True, timeout=120
    )

    with closing(sqlite3.connect(file)) as db:
        assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
        assert db.execute("select count(*) from orders").fetchone() == (40,)
        assert db.execute("select count(*) from relet_job").fetchone() == (40,)


@pytest.fixture
def app(tmp_path: Path) -> Iterator[App]:
    with App(f"sqlite:///{tmp_path}/shop.db") as made:
        yield made


def has_open(path: Path) -> bool:
    """Return whether apsw has the file open in this process."""
    return any(connection.filename == str(path) for connection in apsw.connections())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["shop.db", "file:{}/shop.db?mode=rw", "linked.db", "hard.db", b"shop.db"])
def test_store_closes_its_apsw_connection_when_sqlite3_opens_the_same_file(
    app: App, tmp_path: Path, name: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("linked.db").symlink_to("shop.db")
    os.link("shop.db", "hard.db")
    assert has_open(tmp_path / "shop.db")
    target = name.format(tmp_path) if isinstance(name, str) else name

    with closing(sqlite3.connect(target, uri="?" in str(name))) as mine:
        assert not has_open(tmp_path / "shop.db")
        assert app.jobs.list() == []
        assert mine.execute("select count(*) from relet_job").fetchone() == (0,)


@pytest.mark.slow
def test_store_stays_connected_when_the_application_opens_another_sqlite_database(app: App, tmp_path: Path) -> None:
    for other in (":memory:", "", "file::memory:", "file:x?mode=memory", str(tmp_path / "other.db")):
        sqlite3.connect(other, uri=True).close()
    assert has_open(tmp_path / "shop.db")


@pytest.mark.slow
def test_sqlite3_connect_waits_until_an_open_relet_transaction_has_ended(app: App, tmp_path: Path) -> None:
    begun, ended = threading.Event(), threading.Event()

    def long() -> None:
        with app.transaction() as db:
            db.execute("create table orders (id integer)")
            begun.set()
            ended.wait()

    thread = threading.Thread(target=long)
    thread.start()
    begun.wait()
    threading.Timer(0.1, ended.set).start()
    with closing(sqlite3.connect(tmp_path / "shop.db")) as mine:
        assert mine.execute("select * from orders").fetchall() == []
    thread.join()


def test_opening_the_database_with_sqlite3_is_refused_during_a_relet_transaction(app: App, tmp_path: Path) -> None:
    with app.transaction() as db:
        db.execute("create table orders (id integer)")
        with pytest.raises(sqlite3.OperationalError, match=r"Use the connection that ctx\.transaction\(\)"):
            sqlite3.connect(tmp_path / "shop.db")
        db.execute("insert into orders values (7)")
    with closing(sqlite3.connect(tmp_path / "shop.db")) as mine:
        assert mine.execute("select * from orders").fetchall() == [(7,)]


def by_sqlite3(file: Path, call: Callable[[], object]) -> None:
    with closing(sqlite3.connect(file)) as mine, mine:
        mine.execute("create table orders (id integer)")
        mine.execute("insert into orders values (1)")
        call()


def by_session(file: Path, call: Callable[[], object]) -> None:
    engine = sqlalchemy.create_engine(f"sqlite:///{file}")
    try:
        with Session(engine) as session, session.begin():
            session.execute(sqlalchemy.text("create table orders (id integer)"))
            session.execute(sqlalchemy.text("insert into orders values (1)"))
            call()
    finally:
        engine.dispose()


def by_async_session(file: Path, call: Callable[[], object]) -> None:
    async def main() -> None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{file}")
        try:
            async with AsyncSession(engine) as session, session.begin():
                await session.execute(sqlalchemy.text("create table orders (id integer)"))
                await session.execute(sqlalchemy.text("insert into orders values (1)"))
                made = call()
                assert isinstance(made, Awaitable)
                await made
        finally:
            await engine.dispose()

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("opens", [by_sqlite3, by_session, by_async_session])
def test_enqueue_raises_a_helpful_error_when_the_callers_own_transaction_blocks_it(
    app: App, tmp_path: Path, opens: Any
) -> None:
    @app.task(name="book")
    def book() -> None: ...

    enqueue = book.aenqueue if opens is by_async_session else book.enqueue
    with pytest.raises(UsageError, match=r"its own transaction open on this file.*options\(tx=connection\)"):
        opens(tmp_path / "shop.db", enqueue)
    assert app.jobs.list() == []
    assert book.enqueue().created


@pytest.mark.slow
def test_enqueue_that_would_deadlock_fails_without_blocking_other_threads(app: App, tmp_path: Path) -> None:
    @app.task(name="book")
    def book(line: int) -> None: ...

    begun, others = threading.Event(), list[Job[None]]()

    def enqueue(line: int) -> None:
        begun.wait()
        others.append(book.enqueue(line))

    threads = [threading.Thread(target=enqueue, args=(line,)) for line in range(4)]
    for thread in threads:
        thread.start()
    with closing(sqlite3.connect(tmp_path / "shop.db")) as mine:
        mine.execute("create table orders (id integer)")
        mine.execute("insert into orders values (1)")
        begun.set()
        with pytest.raises(UsageError, match="this call would wait forever"):
            book.enqueue(99)
        mine.rollback()
    for thread in threads:
        thread.join()
    assert sorted(job.args["line"] for job in app.jobs.list()) == [0, 1, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
def test_transaction_offers_the_same_connection_api_with_either_sqlite_driver(
    app: App, tmp_path: Path, shared: bool
) -> None:
    if shared:
        sqlite3.connect(tmp_path / "shop.db").close()
    with app.transaction() as db:
        assert isinstance(db, sqlite3.Connection) is shared
        db.execute("create table a (x unique, y); insert into a values (1, 'a;b'); -- the first; of all")
        db.execute("insert into a values (?, ?); insert into a values (?, '?')", (2, "c", 3))
        db.execute("insert into a values (:x, :y)", {"x": 4, "y": None})
        assert (db.changes(), db.last_insert_rowid()) == (1, 4)
        assert db.execute("select x from a").get == [1, 2, 3, 4]
        assert db.execute("select x, y from a where x = 1").get == (1, "a;b")
        assert db.execute("select x from a where x = 9").get is None
        with pytest.raises(apsw.ConstraintError) as error:
            db.execute("insert into a values (1, 1)")
        assert (error.value.result, error.value.extendedresult) == (19, 2067)
        with suppress(ValueError), db:
            db.execute("delete from a")
            raise ValueError
        with db:
            db.executemany("insert into a values (?, ?)", [(5, 5), (6, 6)])
        assert db.in_transaction
        cursor = db.cursor()
        cursor.execute("select count(*) from a")
        assert cursor.fetchone() == (6,)
    with app.transaction() as db:
        assert db.execute("select count(*) from a").fetchall() == [(6,)]


def test_sqlite_versions_with_the_wal_reset_bug_are_recognized() -> None:
    affected = [(3, 7, 0), (3, 44, 5), (3, 45, 1), (3, 50, 6), (3, 51, 2)]
    unaffected = [(3, 6, 23), (3, 44, 6), (3, 50, 7), (3, 51, 3), (4, 0, 0)]
    assert [version for version in sorted(affected + unaffected) if has_wal_reset_bug(version)] == affected
