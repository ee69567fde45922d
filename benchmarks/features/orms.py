"""The rows that write through SQLAlchemy or Django, each with the default settings of that library."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from benchmarks.features import tasks
from benchmarks.features.rig import ROWS, Rig, Row


class Orm(NamedTuple):
    """The same work through one library."""

    begin: Callable[[], AbstractContextManager[Any]]
    write: Callable[[Any], object]
    """Adds a row in the transaction that `begin` has returned."""
    enqueue: Callable[[Any], object]
    atomic_task: Any


def sqlalchemy(rig: Rig) -> Orm:
    from sqlalchemy import create_engine
    from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

    from relet.contrib.sqlalchemy import Database, add_tables

    class Base(DeclarativeBase): ...

    class Payment(Base):
        __tablename__ = "payment"
        id: Mapped[int] = mapped_column(primary_key=True)
        cents: Mapped[int]

    add_tables(Base.metadata)
    engine = create_engine(rig.url.replace("postgresql:", "postgresql+psycopg:"))
    Base.metadata.create_all(engine)
    sessions = sessionmaker(engine)
    db = Database(rig.app, sessions)

    @rig.app.task(name="pay", atomic=db)
    def pay() -> None:
        db.session.add(Payment(cents=100))

    return Orm(
        sessions.begin,
        lambda session: session.add(Payment(cents=100)),
        lambda session: tasks.empty.options(tx=session).enqueue(1),
        pay,
    )


def django(rig: Rig) -> Orm:
    from django import setup
    from django.conf import settings
    from django.core.management import call_command

    url = urlsplit(rig.url)
    database: dict[str, object] = {"ENGINE": f"django.db.backends.{url.scheme}", "NAME": url.path[1:]}
    if url.scheme == "sqlite":
        database |= {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"transaction_mode": "IMMEDIATE"}}
    else:
        database |= {"USER": url.username, "HOST": url.hostname, "PORT": url.port}
    apps = ["relet.contrib.django", "relet.contrib.django.atomic"]
    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=apps, SECRET_KEY="benchmark")
    setup()
    call_command("migrate", verbosity=0)

    from django.db import connection, models, transaction

    from relet.contrib.django import app

    class Payment(models.Model):
        cents = models.IntegerField()

        class Meta:
            app_label = "billing"

    with connection.schema_editor() as editor:
        editor.create_model(Payment)
    rig.app = app

    @app.task(name="pay", atomic=True)
    def pay() -> None:
        Payment.objects.create(cents=100)

    return Orm(transaction.atomic, lambda _: Payment.objects.create(cents=100), lambda _: pay.enqueue(), pay)


def add_rows(library: str, build: Callable[[Rig], Orm]) -> None:
    """Add the rows of one library, with its bare transaction as their baseline."""

    def transactions(rig: Rig, size: int, *, enqueues: bool) -> None:
        orm = rig.once(build)

        def transaction(_n: int) -> None:
            with orm.begin() as session:
                orm.write(session)
                if enqueues:
                    orm.enqueue(session)

        rig.repeat(transaction, size)

    def atomic_jobs(rig: Rig, size: int) -> None:
        rig.run([rig.once(build).atomic_task.call()] * size, size)

    name = library.lower()
    rows = (
        Row(name, f"a bare transaction of {library}", 50, name, lambda rig, n: transactions(rig, n, enqueues=False)),
        Row(f"{name}_enqueue", "with an enqueue", 30, name, lambda rig, n: transactions(rig, n, enqueues=True)),
        Row(f"{name}_atomic", "as an atomic job", 30, name, atomic_jobs),
    )
    ROWS.update((each.name, each) for each in rows)


add_rows("SQLAlchemy", sqlalchemy)
add_rows("Django", django)
