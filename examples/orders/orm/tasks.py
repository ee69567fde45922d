"""The shop with an ORM. Its tables have no unique constraint, so only `atomic=db` keeps an order from being doubled."""

from __future__ import annotations

import os
import time
from collections.abc import Generator
from contextlib import contextmanager
from uuid import uuid4

from sqlalchemy import String, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from relet import App, Job
from relet.contrib.sqlalchemy import Database, add_tables

IS_CONTROL = "ORDERS_CONTROL" in os.environ
"""The control runs the same tasks without the option `atomic`."""


class Base(DeclarativeBase):
    """The base class of the shop's models."""


class Entry(Base):
    """A line in the shop's books: an order was "placed", "recorded" or "sent"."""

    __tablename__ = "entry"
    id: Mapped[int] = mapped_column(primary_key=True)
    number: Mapped[str] = mapped_column(String(12))
    kind: Mapped[str] = mapped_column(String(12))


add_tables(Base.metadata)

engine = create_engine(os.environ.get("ORDERS_DATABASE", "sqlite:///shop.db"))
sessions = sessionmaker(engine, close_resets_only=False)
app = App()
db = Database(app, sessions)


@contextmanager
def task_session() -> Generator[Session]:
    """Yield the session of the atomic task. The control opens an ordinary one."""
    with sessions() if IS_CONTROL else db.session as session:
        yield session


@app.task(name="orm.take", atomic=not IS_CONTROL and db)
def take(number: str, seconds: float) -> None:
    """Record an order, and have it sent. In an atomic task, `commit()` only ends a savepoint."""
    with task_session() as session:
        session.add(Entry(number=number, kind="recorded"))
        send.options(tx=session).enqueue(number, seconds)
        session.commit()
    time.sleep(seconds)  # This stands for more work, during which a kill makes the job run again.


@app.task(name="orm.send", atomic=not IS_CONTROL and db)
def send(number: str, seconds: float) -> None:
    """Record that an order was sent."""
    with task_session() as session:
        session.add(Entry(number=number, kind="sent"))
        session.commit()
    time.sleep(seconds)


def place_orders(count: int, seconds: float) -> dict[str, Job[None]]:
    """Save orders and their jobs in one transaction, as a web request would. Returns the jobs by order number."""
    numbers = [uuid4().hex[:12] for _ in range(count)]
    with sessions.begin() as session, app.bind(session):
        session.add_all(Entry(number=number, kind="placed") for number in numbers)
        return {number: take.enqueue(number, seconds) for number in numbers}
