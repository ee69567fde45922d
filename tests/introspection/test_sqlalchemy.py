"""Check what Relet assumes about the internals of SQLAlchemy."""

from sqlalchemy import MetaData, NullPool, Table, create_engine, event
from sqlalchemy.orm import Session

from relet.introspection.sqlalchemy import binds_of, engine_isolation_level, pool_limit, with_own_pool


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
