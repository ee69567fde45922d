"""Check what Relet assumes about the internals of SQLAlchemy."""

from sqlalchemy import MetaData, Table, create_engine
from sqlalchemy.orm import Session

from relet.introspection.sqlalchemy import binds_of, engine_isolation_level


def test_binds_of_a_session_are_listed_once():
    engine = create_engine("sqlite://")
    session = Session(binds={Table(name, MetaData()): engine for name in ("users", "orders")})

    assert binds_of(session) == [engine]


def test_isolation_level_of_the_engine_is_read():
    engine = create_engine("sqlite://", isolation_level="AUTOCOMMIT")

    with engine.connect() as connection:
        assert engine_isolation_level(connection) == "AUTOCOMMIT"
    engine.dispose()
