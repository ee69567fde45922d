"""Relet leaves alone the engines that it was not given, and adds no listener to a whole class after set-up.

Listeners stay for the life of a process, so most of these tests start their own.
"""

import sys
from contextlib import closing
from textwrap import dedent

import pytest
from psycopg.sql import SQL, Identifier
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import sessionmaker

from relet.contrib.sqlalchemy import Database
from relet.store.external_tx.sqlalchemy_writes import has_pending_writes
from tests.atomic.orms import with_driver
from tests.support import warm

pytestmark = pytest.mark.slow

PRELUDE = """
import logging, sys
from sqlalchemy import Engine, MetaData, create_engine, event, text
from sqlalchemy.engine import Dialect
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from relet import App
from relet.contrib.sqlalchemy import Database, add_tables
from relet.errors import UsageError

logging.basicConfig(stream=sys.stdout, format="%(message)s")
app, engine, metadata = App("sqlite:///jobs.db"), create_engine("sqlite:///shop.db"), MetaData()
add_tables(metadata)
metadata.create_all(engine)
with engine.begin() as connection:
    connection.execute(text("create table sale (n integer)"))

def class_listeners():
    of_classes = Session().dispatch, (other := create_engine("sqlite://")).dispatch, other.dialect.dispatch
    return [[len(getattr(each, name)) for name in each._event_names] for each in of_classes]

def sales():
    with engine.connect() as connection:
        return connection.scalar(text("select count(*) from sale"))
"""


def run(tmp_path, program: str) -> str:
    command = [sys.executable, "-c", PRELUDE + dedent(program)]
    done = warm.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_enqueue_through_a_session_adds_no_listener_to_any_class(tmp_path):
    program = """
        app.task(name="ship")(lambda: None).enqueue()
        before = class_listeners()
        store = create_engine("sqlite:///jobs.db")
        for ending in ("commit", "rollback", "close"):
            with Session(store) as session:
                app.tasks["ship"].options(tx=session).enqueue()
                try:
                    getattr(session, ending)()
                except UsageError as error:
                    print(ending, error)
        assert class_listeners() == before
    """
    (error,) = run(tmp_path, program).splitlines()
    assert error.startswith("close The SQLAlchemy session was closed without a commit")


def test_write_through_flask_fails_the_task_although_flask_came_after_the_database(tmp_path):
    program = """
        import os
        engines_before = class_listeners()[1:]
        db = Database(app, sessionmaker(create_engine(f"sqlite:///{os.getcwd()}/shop.db")))
        after_setup = class_listeners()
        assert after_setup[1:] == engines_before

        from flask import Flask
        from flask_sqlalchemy import SQLAlchemy

        site = Flask("shop")
        site.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{os.getcwd()}/shop.db"
        extension = SQLAlchemy(site)

        class Sale(extension.Model):
            n = extension.Column(extension.Integer, primary_key=True)

        @app.task(atomic=db)
        def sell():
            db.session.commit()
            extension.session.execute(text("select 1"))
            extension.session.add(Sale(n=1))

        with site.app_context():
            extension.session.execute(text("select 1"))
            try:
                sell()
            except UsageError as error:
                print(error)
        assert class_listeners() == after_setup and not extension.session.session_factory().dispatch.do_orm_execute
    """
    assert "those rows would be lost" in run(tmp_path, program)


def test_first_direct_call_leaves_the_commit_to_a_caller_whose_engine_was_bound_late(tmp_path):
    program = """
        scoped = scoped_session(sessionmaker())
        db = Database(app, scoped)
        scoped.configure(bind=engine)
        sell = app.task(name="sell", atomic=db)(lambda: scoped.execute(text("insert into sale values (2)")) and None)

        scoped.execute(text("insert into sale values (1)"))
        sell()
        scoped.rollback()
        print(sales())
    """
    assert run(tmp_path, program) == "0\n"


def test_worker_adds_its_listeners_before_its_first_job(tmp_path):
    program = """
        from relet import Flow

        count = app.task(sales)

        @app.task
        def order(flow: Flow) -> int:
            return flow.step(count)

        with app.worker():
            before = class_listeners()
            print(order.enqueue().result("60s"), class_listeners() == before)
    """
    assert run(tmp_path, program) == "0 True\n"


@pytest.mark.parametrize("form", [SQL.format, lambda sql, name: sql.format(name).as_string().encode()])
def test_composed_statements_work_and_count_only_if_they_write(app, pg_url, form):
    engine = create_engine(with_driver(pg_url), poolclass=NullPool)
    Database(app, sessionmaker(engine))

    with closing(engine.connect()) as connection:
        assert connection.exec_driver_sql(form(SQL("select 1 as {}"), Identifier("total"))).scalar() == 1
        assert not has_pending_writes(connection)
        connection.exec_driver_sql(form(SQL("create table {} (n integer)"), Identifier("sale")))
        assert has_pending_writes(connection)
