"""Test that a SQLAlchemy session that outlives a run is rolled back after it, so that the next job starts clean."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from contextvars import copy_context
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy
from sqlalchemy import Engine, event, select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from relet import App, Job
from relet.errors import JobFailed
from relet.testing import relet_test
from relet.work.cleanup.sqlalchemy import SessionTracker


class Base(DeclarativeBase): ...


class User(Base):
    __tablename__ = "users"
    name: Mapped[str] = mapped_column(primary_key=True)


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    made = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/users.db")
    Base.metadata.create_all(made)
    yield made
    made.dispose()


@pytest.fixture
def session(engine: Engine) -> Iterator[scoped_session[Session]]:
    made = scoped_session(sessionmaker(engine))
    yield made
    made.remove()


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as made:
        yield made


def names(engine: Engine) -> list[str]:
    with Session(engine) as fresh:
        return sorted(fresh.scalars(select(User.name)))


def outcome_of(job: Job[Any]) -> str:
    try:
        job.result("45s")
    except JobFailed as error:
        return error.error.partition(":")[0].rpartition(".")[2]
    return "ok"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["scoped", "global"])
def test_failed_sqlalchemy_flush_does_not_affect_the_next_job(app: App, engine: Engine, kind: str) -> None:
    factory = sessionmaker(engine)
    session: Any = scoped_session(factory) if kind == "scoped" else factory()

    @app.task(name="add", retry=1)
    def add(name: str) -> None:
        session.add(User(name=name))
        session.commit()

    with app.worker(slots=1, poll="50ms"):
        ends = [outcome_of(add.enqueue(name)) for name in ("red", "red", "green")]
    assert (ends, names(engine)) == (["ok", "IntegrityError", "ok"], ["green", "red"])


def test_pending_changes_of_failed_job_are_not_committed_by_next_job(
    app: App, engine: Engine, session: scoped_session[Session]
) -> None:
    @app.task(name="add", retry=1)
    def add(name: str, fails: bool) -> None:
        session.add(User(name=name))
        if fails:
            raise OSError("no route")
        session.commit()

    with app.worker(slots=1, poll="50ms"):
        assert [outcome_of(add.enqueue("ghost", True)), outcome_of(add.enqueue("red", False))] == ["OSError", "ok"]
    assert names(engine) == ["red"]


def test_sqlalchemy_connection_returns_to_its_pool_after_each_job(app: App, tmp_path: Path) -> None:
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/users.db", pool_size=1, max_overflow=0, pool_timeout=1)
    Base.metadata.create_all(engine)
    session = scoped_session(sessionmaker(engine))

    @app.task(name="look", retry=1)
    def look() -> int:
        return len(session.scalars(select(User)).all())

    with app.worker(slots=4, poll="50ms"):
        assert [look.enqueue().result("45s") for _ in range(8)] == [0] * 8
    assert names(engine) == [], "the pool's only connection is free"
    engine.dispose()


@pytest.mark.slow
def test_sqlalchemy_sessions_are_cleaned_up_after_async_jobs(app: App, engine: Engine, tmp_path: Path) -> None:
    aengine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/users.db")
    asession = AsyncSession(aengine)
    in_threads = scoped_session(sessionmaker(engine))

    @app.task(name="add", retry=1)
    async def add(name: str) -> None:
        asession.add(User(name=name))
        await asession.commit()

    def add_in_thread(name: str) -> None:
        in_threads.add(User(name=name))
        in_threads.commit()

    @app.task(name="hand_over", retry=1)
    async def hand_over(name: str) -> None:
        await asyncio.to_thread(add_in_thread, name)

    @app.task(name="end")
    async def end() -> None:
        await asession.close()
        await aengine.dispose()

    with app.worker(slots=1, poll="50ms"):
        ends = [outcome_of(add.enqueue(name)) for name in ("red", "red", "green")]
        ends += [outcome_of(hand_over.enqueue(name)) for name in ("blue", "blue", *"abcdefgh")]
        end.enqueue().result("45s")
    assert ends == ["ok", "IntegrityError", "ok", "ok", "IntegrityError", *["ok"] * 8]


@pytest.mark.parametrize("shared_url", ["sqlite"], indirect=True)  # The harness has a store of its own.
def test_inline_job_does_not_roll_back_callers_session(
    app: App, engine: Engine, session: scoped_session[Session]
) -> None:
    @app.task(name="greet")
    def greet(name: str) -> str:
        found = session.get(User, name)
        assert found is not None
        return f"hello {found.name}"

    user = User(name="red")
    session.add(user)
    session.flush()
    with app.inline():
        assert greet.enqueue("red").result(0) == "hello red"
    assert user in session
    session.commit()
    with app.inline():
        assert greet.enqueue("red").result(0) == "hello red"
    assert (user.name, names(engine)) == ("red", ["red"])


@pytest.mark.parametrize("mode", ["conditional_savepoint", "create_savepoint"])
@pytest.mark.parametrize("shared_url", ["sqlite"], indirect=True)  # The harness has a store of its own.
def test_running_jobs_in_a_test_leaves_the_outer_sqlalchemy_transaction_intact(
    app: App, engine: Engine, mode: Any
) -> None:
    event.listen(engine, "connect", lambda connection, _: setattr(connection, "isolation_level", None))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("begin"))
    with engine.connect() as connection, connection.begin() as around:
        session = scoped_session(sessionmaker(connection, join_transaction_mode=mode))

        @app.task(name="count", retry=1)
        def count(fails: bool) -> int:
            found = len(session.scalars(select(User)).all())
            if fails:
                raise OSError("no route")
            return found

        session.add(User(name="red"))
        session.commit()
        with relet_test(app) as t:
            count.enqueue(False)
            count.enqueue(True)
            t.run_until_idle()
            assert t.result(count, fails=False).value == 1
        assert session.scalars(select(User.name)).all() == ["red"]
        session.remove()
        around.rollback()
    assert names(engine) == []


LATE_MODELS = """
import sqlalchemy
from sqlalchemy.orm import scoped_session, sessionmaker

session = scoped_session(sessionmaker(sqlalchemy.create_engine("sqlite:///users.db")))

def insert(name):
    session.execute(sqlalchemy.text("insert into users values (:name)"), {"name": name})
"""
LATE_TASKS = """
import sys
from relet import App

app = App("sqlite:///jobs.db")

@app.task(name="add", retry=1, executor=EXECUTOR)
def add(name: str, is_first: bool) -> None:
    assert ("sqlalchemy.orm" not in sys.modules) == is_first
    import models

    models.insert(name)
    if not is_first:
        models.session.commit()

def main():
    with app.worker(slots=1):
        add.enqueue("never committed", True).result("45s")
        add.enqueue("green", False).result("45s")
"""


@pytest.mark.slow
@pytest.mark.parametrize("executor", ["thread", "process"])
def test_job_that_first_imports_sqlalchemy_leaves_nothing_to_the_next_job(engine, tmp_path, executor):
    (tmp_path / "models.py").write_text(LATE_MODELS)
    (tmp_path / "late.py").write_text(LATE_TASKS.replace("EXECUTOR", repr(executor)))

    subprocess.run([sys.executable, "-c", "import late; late.main()"], cwd=tmp_path, check=True)

    assert names(engine) == ["green"]


@pytest.mark.parametrize("change", ["update", "delete"])
@pytest.mark.parametrize("fails", [False, True])
def test_changes_that_a_task_leaves_uncommitted_are_rolled_back(
    engine: Engine, session: scoped_session[Session], change: str, fails: bool
) -> None:
    session.add(User(name="red"))
    session.commit()
    app = App("sqlite:///:memory:")

    @app.task(name="edit", retry=1)
    def edit() -> None:
        user = session.get_one(User, "red")
        if change == "update":
            user.name = "green"
        else:
            session.delete(user)
        if fails:
            raise OSError("no route")

    with relet_test(app) as t:
        job = edit.enqueue()
        t.run_until_idle()
        error = job.info().error
    session.commit()
    assert (names(engine), "Call its commit()" in error) == (["red"], not fails)


@pytest.mark.parametrize(("error", "is_left_open"), [(None, False), (OSError, False), (asyncio.CancelledError, True)])
def test_interrupted_job_does_not_close_the_sqlalchemy_session_of_another_thread(
    engine: Engine, error: type[BaseException] | None, is_left_open: bool
) -> None:
    """After an interruption, the other thread may still be using its session."""

    async def run() -> None:
        with suppress(OSError, asyncio.CancelledError):
            async with SessionTracker():
                own.add(User(name="red"))
                await asyncio.to_thread(other.add, User(name="green"))
                if error:
                    raise error

    with Session(engine) as own, Session(engine) as other:
        asyncio.run(run())
        assert (own.in_transaction(), other.in_transaction()) == (False, is_left_open)


def test_sqlalchemy_transaction_opened_before_a_job_stays_open_after_it(
    engine: Engine, session: scoped_session[Session]
) -> None:
    """The job flushes its own changes into that transaction."""
    session.add(User(name="red"))
    with SessionTracker():
        session.add(User(name="green"))
        session.flush()
    session.commit()
    assert names(engine) == ["green", "red"]


def test_session_cleanup_leaves_transactions_from_outside_the_job_alone(
    engine: Engine, session: scoped_session[Session]
) -> None:
    outside = copy_context()
    with SessionTracker():
        transaction = session.begin()
        outside.run(transaction.commit)
        outside.run(session.add, User(name="red"))
    session.commit()
    assert names(engine) == ["red"]
