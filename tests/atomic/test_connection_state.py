"""An atomic task is one transaction: its locks, its tenant and its connection's settings."""

import threading
from contextlib import closing
from contextvars import ContextVar
from uuid import uuid4

import pytest
from sqlalchemy import Column, Integer, String, create_engine, event, insert, select, text
from sqlalchemy.orm import DeclarativeBase, scoped_session, sessionmaker

from relet import App, Context
from relet.contrib.sqlalchemy import Database, add_tables
from tests.atomic.orms import ORMS, SCOPED_ORMS, SqlalchemyShop, with_driver
from tests.support.waiting import WAIT_SECONDS, until

SETTINGS = "select current_user || ' ' || current_setting('search_path')"


@pytest.fixture
def pg_url(migrated_pg_url):
    return migrated_pg_url


@pytest.fixture
def role(pg_url):
    """A role that may use only the schema `acme`."""
    name = f"acme_{uuid4().hex}"
    with closing(SqlalchemyShop(App("sqlite:///:memory:"), pg_url, creates_tables=False)) as admin:
        admin.sql(f"create role {name}; create schema acme authorization {name}")
        admin.sql(f"set local role {name}; create table acme.entry (kind text)")
        yield name
        admin.sql(f"drop owned by {name} cascade; drop role {name}")


def tenants_entries(shop):
    return sorted(kind for (kind,) in shop.sql("select kind from acme.entry"))


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "relet.atomic"]


@pytest.mark.parametrize("holds_store", [False, True])
@pytest.mark.parametrize("scope", ["local", "session"])
def test_tasks_role_and_search_path_apply_only_to_its_own_statements(orm, app, pg_url, role, scope, holds_store):
    with App(pg_url) if holds_store else app as app, closing(orm(app, pg_url, **pooled(orm))) as shop:

        @shop.task(retry=1)
        def pay() -> str:
            shop.execute(f"set {scope} role {role}")
            shop.execute(f"set {scope} search_path = acme")
            shop.enqueue(shop.ship)
            shop.write("payment")
            shop.commit()
            return shop.execute(SETTINGS)[0][0]

        with app.worker(slots=1):
            results = [pay.enqueue().result(WAIT_SECONDS) for _ in range(2)]  # The second inherits the session's.
            shipped = until(lambda: len(jobs := shop.jobs()) == 2 and jobs)

        assert (results, tenants_entries(shop), len(shipped)) == ([f"{role} acme"] * 2, ["payment"] * 2, 2)


def pooled(orm):
    return {"CONN_MAX_AGE": 600} if orm is ORMS["django"] else {"pool_size": 1}


def test_rollback_after_an_enqueue_does_not_return_the_task_to_relets_role(app, pg_url, role):
    with closing(SqlalchemyShop(app, pg_url)) as shop:

        @shop.task(retry=1)
        def pay() -> str:
            shop.execute(f"set role {role}")
            shop.commit()
            shop.db.session.begin()
            shop.enqueue(shop.ship)
            shop.db.session.rollback()
            return shop.execute("select current_user")[0][0]

        with app.worker():
            assert pay.enqueue().result(WAIT_SECONDS) == role


def test_deferred_trigger_runs_with_the_tasks_settings(orm, app, t, pg_url, role):
    with closing(orm(app, pg_url)) as shop:
        shop.sql(f"""
            create function acme.audit() returns trigger language plpgsql as
                $$ begin insert into entry {SETTINGS}; return null; end $$;
            create constraint trigger audit after insert on acme.entry initially deferred
                for each row when (new.kind = 'payment') execute function acme.audit()
        """)

        @shop.task()
        def pay() -> None:
            shop.execute(f"set local role {role}")
            shop.execute("set local search_path = acme")
            shop.write("payment")

        pay.enqueue()
        t.run_until_idle()

        assert tenants_entries(shop) == [f"{role} acme", "payment"]


def test_missing_grant_is_named(app, t, pg_url, role):
    with closing(SqlalchemyShop(app, pg_url, connect_args={"options": f"-c role={role}"})) as shop:

        @shop.task(retry=1)
        def pay() -> None: ...

        job = pay.enqueue()
        t.run_until_idle()

        assert "grant select, insert, update, delete on jobs_receipt" in job.attempts[0].stack


class Base(DeclarativeBase): ...


class Note(Base):
    __tablename__ = "note"
    id = Column(Integer, primary_key=True)
    kind = Column(String)


@pytest.mark.parametrize("end", ["commit", "rollback", "close"])
@pytest.mark.parametrize("name", ["sqlalchemy", "async", *SCOPED_ORMS])
def test_schema_map_ends_with_the_sessions_transaction(name, app, t, pg_url, end):
    with closing((ORMS | SCOPED_ORMS)[name](app, pg_url)) as shop:
        shop.sql(
            "create table note (id serial, kind text); create schema acme; create table acme.note (like note including all)"
        )

        @shop.task(retry=1)
        def write() -> None:
            session = shop.scoped or shop.db.session
            shop.enqueue(shop.ship)
            shop.wait(session.connection(execution_options={"schema_translate_map": {None: "acme"}}))
            session.add(Note(kind="tenant's"))
            shop.wait(getattr(session, end)())
            session.add(Note(kind="shared"))

        write.enqueue()
        t.run_until_idle()

        assert shop.sql("select kind from note") == [("shared",)]
        assert shop.sql("select kind from acme.note") == ([] if end == "rollback" else [("tenant's",)])


@pytest.mark.parametrize(("key", "mode"), [("-7", ""), ("7, -8", ""), ("1::bigint << 40", "_shared")])
def test_advisory_lock_that_the_task_releases_lasts_until_the_commit(orm, app, t, pg_url, key, mode):
    with closing(orm(app, pg_url)) as shop:

        def is_free() -> bool:
            return shop.sql(f"select pg_try_advisory_xact_lock({key})") == [(True,)]

        @shop.task()
        def pay() -> bool:
            shop.execute(f"select pg_advisory_lock{mode}({key})")
            shop.execute(f"select pg_advisory_unlock{mode}({key})")
            return is_free()

        job = pay.enqueue()
        t.run_until_idle()

        assert (job.result(), is_free()) == (False, True)


@pytest.mark.parametrize("lost_by", ["another connection", "a savepoint's rollback"])
@pytest.mark.parametrize(("options", "state"), [({}, "dead"), ({"isolation": "serializable"}, "succeeded")])
def test_task_does_not_commit_if_its_lock_has_ended(app, t, pg_url, lost_by, options, state):
    with closing(SqlalchemyShop(app, pg_url)) as shop:

        @shop.task(**options)
        def pay() -> None:
            shop.execute("insert into entry values ('paid')")
            shop.commit()
            with shop.engine.connect() as other:
                source = other if lost_by == "another connection" else shop.db.session
                source.execute(text("select pg_advisory_lock(7)"))
                source.execute(text("select pg_advisory_unlock(7)"))
                source.rollback()

        job = pay.enqueue()
        t.run_until_idle(skip_ahead=True)

        assert (job.state, len(job.attempts)) == (state, 1)
        assert len(shop.sql("select * from entry")) == (state == "succeeded")


@pytest.mark.slow
def test_lock_in_a_hook_lasts_until_the_commit(app, pg_url, caplog):
    with closing(SqlalchemyShop(app, pg_url)) as shop:
        shop.sql("create table account (cents integer); insert into account values (0)")
        lock = threading.Lock()

        @shop.task()
        def credit() -> None:
            shop.execute(f"update account set cents = {shop.execute('select cents from account')[0][0] + 1}")

        @app.around_run(credit)
        def one_at_a_time():
            with lock:
                yield

        jobs = [credit.enqueue() for _ in range(20)]
        with app.worker(slots=4):
            for job in jobs:
                job.result(WAIT_SECONDS)

        assert (shop.sql("select cents from account"), warnings(caplog)) == ([(20,)], [])


@pytest.mark.parametrize("way", ["begin", "checkout", "after_begin", "hook"])
def test_tenant_of_a_listener_is_applied_or_warned_of(app, t, pg_url, role, caplog, way):
    tenant = ContextVar("tenant", default="public")
    with closing(SqlalchemyShop(app, pg_url)) as shop:

        def apply(driver):
            driver.cursor().execute(f"set local search_path = {tenant.get()}")

        if way == "checkout":
            event.listen(shop.engine, "checkout", lambda driver, *_: apply(driver))
        elif way == "after_begin":
            event.listen(shop.sessions, "after_begin", lambda _session, _tx, connection: apply(connection.connection))
        else:
            event.listen(shop.engine, "begin", lambda connection: apply(connection.connection))

        @shop.task(retry=1)
        def pay(customer: str) -> None:
            tenant.set(customer)
            shop.write("payment")

        @app.around_run
        def choose_tenant(ctx: Context):
            tenant.set(ctx.tags["tenant"] if way == "hook" else "public")
            yield

        for _ in range(2):
            pay.options(tags={"tenant": "acme"}).enqueue("acme")
        t.run_until_idle()

        assert tenants_entries(shop) == (["payment"] * 2 if way in ("after_begin", "hook") else [])
        assert len(warnings(caplog)) == (way != "after_begin")


@pytest.mark.parametrize("holds_store", [False, True])
@pytest.mark.parametrize("is_scoped", [False, True])
@pytest.mark.parametrize("write", ["execute", "add", "connection"])
def test_after_begin_applies_the_same_tenants_as_in_a_plain_session(app, pg_url, write, is_scoped, holds_store):
    class Base(DeclarativeBase): ...

    class Invoice(Base):
        __tablename__ = "invoice"
        id = Column(Integer, primary_key=True)
        meant = Column(String)
        applied = Column(String, server_default=text("current_setting('app.tenant')"))

    add_tables(Base.metadata)
    engine = create_engine(with_driver(pg_url))
    Base.metadata.create_all(engine)
    sessions = sessionmaker(engine)
    tenant = ContextVar("tenant", default="nobody")

    @event.listens_for(sessions, "after_begin")
    def apply_tenant(_session, _transaction, connection):
        connection.execute(text("select set_config('app.tenant', :name, true)"), {"name": tenant.get()})

    def bill(session, name):
        tenant.set(name)
        if write == "add":
            session.add(Invoice(meant=name))
        else:
            (session if write == "execute" else session.connection()).execute(insert(Invoice).values(meant=name))

    def bill_all(session):
        notify.enqueue()
        for name in ("first", "after-enqueue"):
            bill(session, name)
            session.commit()
            notify.enqueue()
        session.execute(text("select 1"))
        session.close()
        bill(session, "after-close")
        session.commit()

    def bill_in_blocks():
        for name in ("block-1", "block-2"):
            with db.session:
                bill(db.session, name)

    with App(pg_url) if holds_store else app as app:
        db = Database(app, scoped_session(sessions) if is_scoped else sessions)
        notify = app.task(name="notify")(lambda: None)
        tasks = [
            app.task(name="control", retry=1)(lambda: bill_all(sessions())),
            app.task(name="atomic", retry=1, atomic=db)(lambda: bill_all(db.session)),
            app.task(name="blocks", retry=1, atomic=db)(bill_in_blocks),
        ]
        with app.worker():
            for task in tasks:
                task.enqueue().result(WAIT_SECONDS)
    with engine.connect() as connection:
        rows = connection.execute(select(Invoice.meant, Invoice.applied)).all()
    engine.dispose()
    assert (len(rows), [row for row in rows if row.meant != row.applied]) == (8, [])


def test_listener_that_only_observes_the_pool_is_not_warned_of(app, t, pg_url, caplog):
    with closing(SqlalchemyShop(app, pg_url)) as shop:
        event.listen(shop.engine, "checkout", lambda *_: None)
        job = shop.task()(lambda: None).enqueue()
        t.run_until_idle()

        assert (job.state, warnings(caplog)) == ("succeeded", [])
