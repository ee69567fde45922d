"""One small application on each ORM, behind one interface. The tests' code is blocking even for the async one."""

import asyncio
import functools
from contextlib import contextmanager, nullcontext, suppress

import django
import pymysql
from django.conf import settings
from django.db import connection, transaction
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Column, MetaData, NullPool, String, Table, create_engine, make_url, text
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker
from sqlalchemy.util import await_only, greenlet_spawn

from relet.contrib.django.atomic import Database as DjangoDatabase
from relet.contrib.sqlalchemy import Database, add_tables
from relet.maintain.outbox import OutboxRelay
from tests.app.test_django import use_database

DRIVERS = {"sqlite": "pysqlite", "postgresql": "psycopg", "mysql": "pymysql"}
ASYNC_DRIVERS = {"sqlite": "aiosqlite", "postgresql": "asyncpg", "mysql": "aiomysql"}
DJANGO_ENGINES = {"sqlite": "sqlite3", "postgresql": "postgresql", "mysql": "mysql"}

METADATA = MetaData()
Table("entry", METADATA, Column("kind", String(100)))
add_tables(METADATA)


class RolledBack(Exception):
    pass


def with_driver(url, drivers=DRIVERS):
    parsed = make_url(url)
    return parsed.set(drivername=f"{parsed.drivername}+{drivers[parsed.drivername]}")


def django_settings(url):
    pymysql.install_as_MySQLdb()
    parsed = make_url(url)
    return {
        "ENGINE": f"django.db.backends.{DJANGO_ENGINES[parsed.drivername]}",
        "NAME": parsed.database,
        "HOST": parsed.host or parsed.query.get("host", ""),
        "PORT": parsed.port or parsed.query.get("port", ""),
        "USER": parsed.username or "",
        "PASSWORD": parsed.password or "",
    }


class Shop:
    def __init__(self, app, url, *, creates_tables=True, **options):
        """`options` are Django's settings for the database, or the arguments of SQLAlchemy's engine."""
        self.options = options
        self.app = app
        self.url = url
        self.outside = create_engine(with_driver(url), poolclass=NullPool)
        if creates_tables:
            METADATA.create_all(self.outside)
        self.db = self._database()
        self.events = []

        @app.task(name="ship")
        def ship(n: int = 0) -> int:
            return n

        self.ship = ship

    def sql(self, statement):
        """Run a statement on another connection than the application's."""
        with self.outside.begin() as other:
            result = other.execute(text(statement))
            return result.all() if result.returns_rows else None

    def entries(self):
        return sorted(kind for (kind,) in self.sql("select kind from entry"))

    def count(self, table):
        return self.sql(f"select count(*) from {table}")[0][0]

    def jobs(self, task="ship"):
        return list(reversed(list(self.app.jobs.walk(task=task)))) if self.app.jobs.list() else []

    def task(self, **options):
        def declare(body):
            return self.app.task(name=body.__name__, **{"atomic": self.db, **options})(self._adapted(body))

        return declare

    def commit(self):
        """Commit as a plain task would. In Django, each statement has done so."""

    def savepoint(self):
        """Return a block that an error rolls back, as in a task's own retry loop."""
        return transaction.atomic()

    def write(self, kind):
        self.execute(f"insert into entry values ('{kind}')")

    def request(self, body, *, commits=True):
        """Call `body` in a transaction, as a web request does."""
        result = []

        def handle():
            with self._transaction():
                result.append(body())
                if not commits:
                    raise RolledBack

        with suppress(RolledBack):
            self._run(handle)
        return result[0]

    def new_relay(self, clock=None, keys=None):
        keys = self.app.settings.keys if keys is None else keys
        return OutboxRelay(self.db.name, keys, self.app._shared_store.hold, int, clock or self.app.clock, self._emit)

    def relay(self, relay=None):
        relay = relay or self.new_relay()
        with self.db.connect() as sql:
            while not relay.relay(sql):
                pass

    def enqueue(self, task, *args):
        return task.enqueue(*args)

    def emit(self, *args):
        return self.app.emit(*args)

    def call(self, task, *args):
        return task(*args)

    def close(self):
        self.outside.dispose()

    def _emit(self, event, /, **fields):
        self.events.append((event, fields))

    def _adapted(self, body):
        return body

    def _run(self, function):
        function()


class DjangoShop(Shop):
    def _database(self):
        if not settings.configured:
            settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
            django.setup()
        use_database(**django_settings(self.url), **self.options)
        return DjangoDatabase(self.app)

    def execute(self, statement):
        with connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def _transaction(self):
        return transaction.atomic()

    def close(self):
        use_database(ENGINE="django.db.backends.dummy")
        super().close()


class SqlalchemyShop(Shop):
    request_session = None
    scoped = None

    def _database(self):
        self.engine = create_engine(with_driver(self.url), **self.options)
        self.sessions = sessionmaker(self.engine)
        self.scoped = self._scope()
        return Database(self.app, self.scoped or self.sessions)

    def _scope(self):
        return None

    def execute(self, statement):
        result = self.wait((self.request_session or self.scoped or self.db.session).execute(text(statement)))
        return result.all() if result.returns_rows else None

    def wait(self, result):
        return result

    def commit(self):
        self.wait((self.scoped or self.db.session).commit())

    @contextmanager
    def savepoint(self):
        try:
            yield
            self.commit()
        except Exception:
            self.wait((self.scoped or self.db.session).rollback())
            raise

    @contextmanager
    def _transaction(self):
        session = self.request_session = self.sessions()
        try:
            with self.app.bind(session):
                yield
            self.wait(session.commit())
        finally:
            self.request_session = None
            self.wait(session.close())

    def close(self):
        self.engine.dispose()
        super().close()


class AsyncShop(SqlalchemyShop):
    def _database(self):
        self.engine = create_async_engine(
            with_driver(self.url, ASYNC_DRIVERS), **self.options or {"poolclass": NullPool}
        )
        self.sessions = async_sessionmaker(self.engine)
        self.scoped = self._scope()
        return Database(self.app, self.scoped or self.sessions)

    def wait(self, result):
        return await_only(result)

    def enqueue(self, task, *args):
        return await_only(task.aenqueue(*args))

    def emit(self, *args):
        return await_only(self.app.aemit(*args))

    def call(self, task, *args):
        return await_only(task(*args))

    def close(self):
        self.outside.dispose()

    def _adapted(self, body):
        @functools.wraps(body)
        async def run(*args, **kwargs):
            return await greenlet_spawn(body, *args, **kwargs)

        return run

    def _run(self, function):
        asyncio.run(greenlet_spawn(function))


class ScopedShop(SqlalchemyShop):
    def _scope(self):
        return scoped_session(self.sessions)


class AsyncScopedShop(AsyncShop):
    def _scope(self):
        return async_scoped_session(self.sessions, asyncio.current_task)


class FlaskShop(SqlalchemyShop):
    opens_context = True

    def _database(self):
        self.extension = SQLAlchemy(engine_options={"poolclass": NullPool})
        self.scoped = self.extension.session
        database = Database(self.app, self.scoped)  # As with a factory, the application does not exist yet.
        self.site = self.create_site()
        with self.site.app_context():
            self.engine = self.extension.engine

        @self.app.around_run
        def application_context():
            with self.site.app_context() if self.opens_context else nullcontext():
                yield

        return database

    def create_site(self):
        site = Flask(__name__)
        site.config["SQLALCHEMY_DATABASE_URI"] = with_driver(self.url)
        self.extension.init_app(site)
        return site


ORMS = {"django": DjangoShop, "sqlalchemy": SqlalchemyShop, "async": AsyncShop}
SCOPED_ORMS = {"scoped": ScopedShop, "async_scoped": AsyncScopedShop, "flask": FlaskShop}
