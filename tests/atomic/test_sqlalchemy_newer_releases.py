"""A release of SQLAlchemy that breaks one of Relet's assumptions gives a clear error. Each test simulates such a release."""

import subprocess
import sys

import pytest
import sqlalchemy
from sqlalchemy import Connection, Dialect, NullPool, create_engine, text
from sqlalchemy.engine.default import DefaultDialect
from sqlalchemy.event.attr import _ListenerCollection
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from relet.contrib.sqlalchemy import Database, engines
from relet.errors import ReletError
from tests.atomic.orms import METADATA, with_driver

INSERT = text("insert into entry values ('row')")


@pytest.fixture(autouse=True)
def newer_release(monkeypatch):
    monkeypatch.setattr(sqlalchemy, "__version__", "3.0.0")


@pytest.fixture
def engine(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=NullPool)
    METADATA.create_all(engine)
    return engine


def count_rows(engine):
    with engine.connect() as connection:
        return connection.scalar(text("select count(*) from entry"))


def after_init(monkeypatch, cls, change):
    usual = cls.__init__
    monkeypatch.setattr(cls, "__init__", lambda self, *args, **kwargs: usual(self, *args, **kwargs) or change(self))


def without_flushing(monkeypatch):
    after_init(monkeypatch, Session, lambda session: delattr(session, "_flushing"))


def without_autobegin(monkeypatch):
    monkeypatch.delattr(Session, "_autobegin_t")


def with_fixed_class(monkeypatch):
    monkeypatch.setattr(Session, "__setattr__", lambda self, name, value: vars(self).update({name: value}))


def bypassing_get_bind(monkeypatch):
    monkeypatch.setattr(Session, "connection", lambda self: self._connection_for_bind(Session.get_bind(self)))


def exit_bypassing_close(monkeypatch):
    monkeypatch.setattr(Session, "__exit__", lambda self, *_: self.reset())


def remove_bypassing_close(monkeypatch):
    monkeypatch.setattr(scoped_session, "remove", lambda self: self.registry().reset())


def with_private_registry(monkeypatch, cls=scoped_session):
    after_init(monkeypatch, cls, lambda scoped: setattr(scoped, "_registry", scoped.registry))
    monkeypatch.setattr(cls, "_proxied", property(lambda scoped: scoped._registry()))


def without_isolation_level(monkeypatch):
    monkeypatch.setattr(DefaultDialect, "_on_connect_isolation_level", property(), raising=False)


def with_listeners_in_lists(monkeypatch):
    after_init(monkeypatch, _ListenerCollection, lambda collection: setattr(collection, "listeners", []))


def test_release_that_still_fits_runs_atomic_tasks(app, t, engine):
    scoped = scoped_session(sessionmaker(engine))
    job = app.task(name="write", atomic=Database(app, scoped))(lambda: scoped.execute(INSERT).close()).enqueue()

    t.run_until_idle()

    assert (job.state, count_rows(engine)) == ("succeeded", 1)


@pytest.mark.parametrize(
    ("simulate", "reason"),
    [
        (without_flushing, "lacks _flushing"),
        (without_autobegin, "lacks _autobegin_t"),
        (with_fixed_class, "get_bind"),
        (bypassing_get_bind, "get_bind"),
        (exit_bypassing_close, "`with` block"),
        (remove_bypassing_close, "remove"),
        (with_private_registry, "registry"),
        (without_isolation_level, "AUTOCOMMIT"),
        (with_listeners_in_lists, "listeners"),
    ],
)
def test_database_is_refused(app, engine, monkeypatch, simulate, reason):
    simulate(monkeypatch)

    with pytest.raises(ReletError, match=f"with SQLAlchemy 3.0.0, because .*{reason}.* install SQLAlchemy 2.1"):
        Database(app, scoped_session(sessionmaker(engine)))


def test_changed_registry_refuses_only_the_scoped_sessions_that_it_affects(app, monkeypatch):
    with_private_registry(monkeypatch, async_scoped_session)

    with pytest.raises(ReletError, match="registry"):
        Database(app, async_scoped_session(async_sessionmaker(), int))
    Database(app, async_sessionmaker())


def test_task_fails_if_its_execution_options_cannot_be_reset(app, t, engine, monkeypatch):
    db = Database(app, sessionmaker(engine))
    options = property(lambda self: vars(self)["_options"], lambda self, value: vars(self).update(_options=value))
    monkeypatch.setattr(Connection, "_execution_options", options, raising=False)

    @app.task(atomic=db, retry=1)
    def write() -> None:
        db.session.connection(execution_options={"schema_translate_map": {None: "main"}}).execute(INSERT)
        db.session.commit()

    job = write.enqueue()
    t.run_until_idle()

    with pytest.raises(ReletError, match="execution options cannot be reset"):
        job.result()
    assert count_rows(engine) == 0


def test_missing_ping_only_loses_the_limit_on_waits(app, t, pg_url, monkeypatch, caplog):
    monkeypatch.setattr(engines._LIMITED_WAITS, "_fits", None)
    for cls in (DefaultDialect, Dialect):
        monkeypatch.delattr(cls, "do_ping")
    engine = create_engine(with_driver(pg_url), poolclass=NullPool)
    METADATA.create_all(engine)
    db = Database(app, sessionmaker(engine))
    app.task(name="write", atomic=db)(lambda: db.session.execute(INSERT).close()).enqueue()

    t.run_until_idle()

    assert count_rows(engine) == 1
    assert "does not limit how long a job waits for a silent database" in caplog.text


SERVER = """
import asyncio, sys
from sqlalchemy import Connection, Engine, make_url
from sqlalchemy.ext.asyncio import create_async_engine
from relet import App
from relet.errors import ReletError

{simulation}
app = App("sqlite:///jobs.db")
drivers = ("asyncpg", "psycopg")
engines = {{name: create_async_engine(make_url(sys.argv[1]).set(drivername=f"postgresql+{{name}}")) for name in drivers}}

@app.task(retry=1)
async def connect(driver: str) -> str:
    async with engines[driver].connect():
        return "connected"

async def serve():
    async with app.worker():
        for driver in drivers:
            print(await connect(driver))
            try:
                print(await (await connect.aenqueue(driver)).aresult("30s"))
            except ReletError as error:
                print("refused" if "event loops cannot get separate pools" in str(error) else error)

asyncio.run(serve())
"""
BYPASSING_RAW_CONNECTION = """
init = Connection.__init__
def connect_directly(self, engine, connection=None, **more):
    init(self, engine, connection or engine.pool.connect(), **more)
Connection.__init__ = connect_directly
"""
WITH_PRIVATE_POOL = """
Engine.pool = property(lambda self: self._pool, lambda self, pool: vars(self).setdefault("_pool", pool))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("simulation", "outcome"),
    [("", "connected"), (BYPASSING_RAW_CONNECTION, "refused"), (WITH_PRIVATE_POOL, "refused")],
    ids=["control", "raw_connection", "pool"],
)
def test_only_jobs_with_loop_bound_connections_are_refused(pg_url, tmp_path, simulation, outcome):
    program = tmp_path / "server.py"
    program.write_text(SERVER.format(simulation=simulation))

    output = subprocess.check_output([sys.executable, program, pg_url], cwd=tmp_path, text=True, timeout=60)

    assert output.split("\n") == ["connected", outcome, "connected", "connected", ""]
