"""The harness removes the jobs of a SQLAlchemy transaction that does not commit."""

import asyncio
from contextlib import nullcontext
from typing import Any

import pytest
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from relet import App
from relet.errors import UsageError
from relet.testing import relet_test

app = App()


@app.task
def note(text: str) -> None: ...


def notes() -> list[str]:
    return sorted(job.args["text"] for job in app.jobs.list())


@pytest.mark.parametrize("kind", ["session", "scoped", "connection"])
def test_only_committed_jobs_remain(kind: str):
    engine = create_engine("sqlite://", poolclass=NullPool)
    tx: Any = engine.connect() if kind == "connection" else Session(engine)
    tx = scoped_session(sessionmaker(engine)) if kind == "scoped" else tx
    with relet_test(app), app.bind(tx):
        with tx.begin_nested():
            note.enqueue("released, then rolled back")
        tx.rollback()
        note.enqueue("committed")
        savepoint = tx.begin_nested()
        note.enqueue("in a savepoint")
        savepoint.rollback()
        with tx.begin_nested():
            note.enqueue("released")
        tx.commit()
        note.enqueue("never committed")
        with nullcontext() if kind == "connection" else pytest.raises(UsageError, match="without a commit"):
            tx.close()
        assert notes() == ["committed", "released"]


@pytest.mark.parametrize("kind", ["session", "connection"])
def test_async_rollback_removes_the_job(kind: str):
    async def enqueue() -> None:
        engine = create_async_engine("sqlite+aiosqlite://", poolclass=NullPool)
        async with AsyncSession(engine) if kind == "session" else engine.connect() as tx:
            await note.options(tx=tx).aenqueue("rolled back")
            await tx.rollback()
            await note.options(tx=tx).aenqueue("committed")
            await tx.commit()

    with relet_test(app):
        asyncio.run(enqueue())
        assert notes() == ["committed"]
