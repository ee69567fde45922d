"""Check what Relet assumes about the internals of SQLAlchemy."""

import inspect

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Column, Engine, Integer, MetaData, NullPool, Table, create_engine, event, text
from sqlalchemy.exc import InvalidRequestError, OperationalError
from sqlalchemy.exc import TimeoutError as PoolTimeout
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from relet.introspection.sqlalchemy import (
    add_listener,
    as_if_flushing,
    as_subclass,
    autobegin,
    binds_of,
    choose_pools_with,
    drop_listeners,
    engine_isolation_level,
    expire_pool,
    flask_engine,
    has_listener,
    keep_default_overflow,
    pool_limit,
    replace_execution_options,
    replace_pool,
    replace_registry,
    run_on_driver,
    unwatch_close,
    watch_close,
    with_own_pool,
    wrap_dialect_method,
)


def test_binds_of_a_session_are_listed_once():
    engine = create_engine("sqlite://")
    session = Session(binds={Table(name, MetaData()): engine for name in ("users", "orders")})

    assert binds_of(session) == [engine]


def test_isolation_level_of_the_engine_is_read():
    engine = create_engine("sqlite://", isolation_level="AUTOCOMMIT")

    with engine.connect() as connection:
        assert engine_isolation_level(connection) == "AUTOCOMMIT"
    engine.dispose()


def test_pool_limit_counts_the_overflow():
    pools = {"pool_size": 2, "max_overflow": 3}, {"max_overflow": -1}, {"poolclass": NullPool}

    assert [pool_limit(create_engine("sqlite:///unused.db", **pool)) for pool in pools] == [5, None, None]


def test_engine_with_its_own_pool_connects_as_the_original_does(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db", connect_args={"timeout": 7}, pool_size=1, max_overflow=0)
    event.listen(engine, "connect", lambda driver, _: driver.execute("pragma foreign_keys = on"))
    own = with_own_pool(engine)

    with engine.connect(), own.connect() as connection:
        pragmas = [connection.exec_driver_sql(f"pragma {name}").scalar() for name in ("busy_timeout", "foreign_keys")]
    engine.dispose()
    own.dispose()

    assert pragmas == [7000, 1]


def test_session_begins_as_a_statement_would_begin_it():
    session = Session()
    autobegin(session)

    assert session.get_transaction().origin.name == "AUTOBEGIN"


def test_session_is_flushing_only_in_the_block():
    session = Session()

    with as_if_flushing(session), pytest.raises(InvalidRequestError, match="already flushing"):
        session.flush()
    session.flush()


def test_flasks_engine_is_that_of_the_current_or_else_the_newest_application():
    extension = SQLAlchemy()
    assert flask_engine(extension) is None
    sites = [Flask("first"), Flask("second")]
    for site in sites:
        site.config["SQLALCHEMY_DATABASE_URI"] = f"postgresql+psycopg:///{site.name}"
        extension.init_app(site)

    with sites[0].app_context():
        assert flask_engine(extension).url.database == "first"
    assert flask_engine(extension).url.database == "second"


def test_connection_without_listeners_hides_only_its_own_statements():
    engine, seen = create_engine("sqlite://"), []
    event.listen(engine, "before_cursor_execute", lambda _connection, _cursor, sql, *_: seen.append(sql))

    with engine.connect() as connection:
        drop_listeners(connection)
        connection.exec_driver_sql("select 1")
    with engine.connect() as connection:
        connection.exec_driver_sql("select 2")
    engine.dispose()

    assert seen == ["select 2"]


def test_expired_pool_replaces_idle_and_busy_connections_without_disturbing_them(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    with engine.connect() as busy:
        with engine.connect() as idle:
            old = {each.connection.driver_connection for each in (busy, idle)}
        expire_pool(busy)
        assert busy.exec_driver_sql("select 1").scalar() == 1

    with engine.connect() as first, engine.connect() as second:
        assert old.isdisjoint(each.connection.driver_connection for each in (first, second))
    engine.dispose()


def test_pool_connects_and_pings_through_the_dialect(tmp_path):
    engine, calls = create_engine(f"sqlite:///{tmp_path}/shop.db", pool_pre_ping=True), []
    for name in ("connect", "do_ping"):
        wrap_dialect_method(
            engine, name, lambda usual, *args, name=name, **kw: calls.append(name) or usual(*args, **kw)
        )

    for _ in range(2):
        engine.connect().close()
    engine.dispose()

    assert calls == ["connect", "do_ping"]


def test_execution_options_of_a_connection_are_replaced():
    engine = create_engine("sqlite://", execution_options={"logging_token": "shop"})
    with engine.connect() as connection:
        usual = connection.get_execution_options()
        connection.execution_options(schema_translate_map={None: "missing"})
        replace_execution_options(connection, usual)

        Table("entry", MetaData(), Column("id", Integer)).create(connection)
        assert connection.get_execution_options() == {"logging_token": "shop"}
    engine.dispose()


@pytest.mark.parametrize("has_options", [False, True])
def test_listener_can_be_added_while_a_query_is_calling_the_others(has_options):
    engine = create_engine("sqlite://", poolclass=NullPool)
    engine = engine.execution_options(logging_token="x") if has_options else engine
    calls = []

    def added(*_):
        calls.append("added")

    event.listen(engine, "after_cursor_execute", lambda *_: add_listener(engine, "after_cursor_execute", added))
    event.listen(engine, "after_cursor_execute", lambda *_: calls.append("other"))
    with engine.connect() as connection:
        assert not has_listener(connection, "after_cursor_execute", added)
        for _ in range(2):
            connection.exec_driver_sql("select 1")
        assert has_listener(connection, "after_cursor_execute", added)

    assert calls == ["other", "other", "added"]


def test_engine_connects_through_the_chosen_or_the_replaced_pool(monkeypatch):
    monkeypatch.setattr(Engine, "raw_connection", inspect.unwrap(Engine.raw_connection))
    engine, chosen, replaced = (
        create_engine("sqlite://", connect_args={"timeout": n}, poolclass=NullPool) for n in (1, 2, 3)
    )
    choices = iter([chosen.pool, None])
    choose_pools_with(lambda _engine: next(choices))
    replace_pool(engine, replaced.pool)

    for timeout in (2000, 3000):
        with engine.connect() as connection:
            assert connection.scalar(text("pragma busy_timeout")) == timeout


def test_scoped_session_uses_the_replaced_registry():
    scoped, other = scoped_session(sessionmaker()), scoped_session(sessionmaker())
    replace_registry(scoped, other.registry)

    assert scoped() is other()
    assert scoped.info is other.info


def test_statements_and_blocks_use_the_subclass_only_in_its_block():
    engine, session, closed = create_engine("sqlite://", poolclass=NullPool), Session(), []
    methods = {"get_bind": lambda *_, **__: engine, "close": lambda _: closed.append(True)}

    with as_subclass(session, lambda base: type("Bound", (base,), methods)), session:
        assert session.scalar(text("select 1")) == 1
    session.close()

    assert closed == [True]


def test_close_is_noticed_before_the_session_discards_its_transaction():
    scoped, seen = scoped_session(sessionmaker()), []
    session = scoped()
    watch_close(session, lambda: seen.append(session.in_transaction()))

    session.begin()
    scoped.remove()
    unwatch_close(session)
    session.close()

    assert seen == [True]


def test_default_pool_keeps_its_overflow_within_the_same_limit(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db", pool_timeout=0)
    connections = [engine.connect() for _ in range(7)]
    keep_default_overflow(connections[0])
    connections += [engine.connect() for _ in range(8)]
    with pytest.raises(PoolTimeout):
        engine.connect()
    for connection in connections:
        connection.close()

    assert (engine.pool.checkedin(), engine.pool.checkedout(), pool_limit(engine)) == (15, 0, 15)
    engine.dispose()


def test_statement_on_the_driver_skips_the_listeners_but_raises_sqlalchemys_errors():
    engine = create_engine("sqlite://")
    seen = []
    event.listen(engine, "before_cursor_execute", lambda *_: seen.append("statement"))
    event.listen(engine, "handle_error", lambda _: seen.append("error"))
    with engine.connect() as connection:
        assert run_on_driver(connection, "select :b, :a, :b", {"a": 1, "b": 2})[0] == [(2, 1, 2)]
        with pytest.raises(OperationalError, match="no such table"):
            run_on_driver(connection, "select * from missing", {})

    assert seen == ["error"]
    engine.dispose()
