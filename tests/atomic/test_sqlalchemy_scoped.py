"""An application's existing sessions work in atomic tasks: scoped ones, Flask's, and those that choose an engine."""

import asyncio
from contextlib import closing, nullcontext, suppress

import pytest
from sqlalchemy import NullPool, create_engine, event, select
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session, sessionmaker

from relet.contrib.sqlalchemy import Database
from tests.atomic.orms import SCOPED_ORMS, AsyncScopedShop, FlaskShop
from tests.atomic.programs import Base, Declined, Row


@pytest.fixture(params=SCOPED_ORMS)
def orm(request):
    return SCOPED_ORMS[request.param]


@pytest.fixture
def flask_shop(app, database_url):
    """A Flask application whose tasks get an application context only if the test gives them one."""
    with closing(FlaskShop(app, database_url)) as shop:
        shop.opens_context = False
        Base.metadata.create_all(shop.outside)
        yield shop


def rows(shop):
    return sorted(name for (name,) in shop.sql("select name from program_row"))


def test_scoped_session_writes_once_although_the_task_commits_and_removes_it(shop, t):
    @shop.task()
    def pay() -> None:
        shop.write("committed")
        shop.wait(shop.scoped.commit())
        shop.wait(shop.scoped.remove())
        assert shop.scoped() is shop.db.session
        shop.write("pending")

    job = pay.enqueue()
    t.crash(pay, at="before_commit")
    t.run_until_idle()

    assert (job.state, shop.entries()) == ("succeeded", ["committed", "pending"])


def test_removal_detaches_objects_and_rolls_back_only_after_an_exception(shop, t):
    Base.metadata.create_all(shop.outside)

    async def transfer_async():
        try:
            raise Declined
        finally:
            await shop.scoped.remove()

    def transfer():
        try:
            raise Declined
        finally:
            shop.scoped.remove()

    @shop.task(retry=1)
    def pay() -> None:
        shop.scoped.add(Row(name="debit"))
        with suppress(Declined):
            shop.wait(transfer_async()) if shop.db.is_async else transfer()
        shop.scoped.add(row := Row(name="declined"))
        shop.wait(shop.scoped.remove())
        row.name = "changed while detached"

    pay.enqueue()
    t.run_until_idle()

    assert rows(shop) == ["declined"]


def test_removal_keeps_any_kind_of_write_and_recovers_from_a_failed_statement(orm, app, t, pg_url):
    with closing(orm(app, pg_url)) as shop:

        @shop.task(retry=1)
        def pay() -> None:
            with suppress(DBAPIError):
                shop.execute("select 1 / 0")
            shop.wait(shop.scoped.remove())
            shop.execute("with new as (insert into entry values ('payment')) select 1")
            shop.wait(shop.scoped.remove())

        job = pay.enqueue()
        t.run_until_idle()

        assert (job.state, shop.entries()) == ("succeeded", ["payment"])


def test_atomic_task_shares_its_session_with_one_that_it_calls(shop, t):
    @shop.task()
    def book() -> None:
        shop.write("booking")
        shop.enqueue(shop.ship)
        shop.wait(shop.scoped.commit())

    @shop.task(retry=1)
    def pay(fails: bool) -> None:
        shop.call(book)
        shop.wait(shop.scoped.rollback())
        assert not fails

    pay.enqueue(True)
    pay.enqueue(False)
    t.run_until_idle()

    assert (shop.entries(), len(t.enqueued(shop.ship))) == (["booking"], 1)


def test_concurrent_asyncio_task_keeps_its_own_session(app, t, tmp_path):
    with closing(AsyncScopedShop(app, f"sqlite:///{tmp_path}/shop.db")) as shop:

        async def has_the_tasks_session():
            return shop.scoped() is shop.db.session

        @app.task(atomic=shop.db)
        async def compare() -> list[bool]:
            return [await has_the_tasks_session(), await asyncio.create_task(has_the_tasks_session())]

        job = compare.enqueue()
        t.run_until_idle()

    assert job.result() == [True, False]


def test_flask_task_runs_the_sessions_listeners_and_leaves_the_callers_session(flask_shop, t):
    shop = flask_shop
    shop.opens_context = True
    flushed = []
    event.listen(shop.scoped, "before_flush", lambda session, *_: flushed.extend(row.name for row in session.new))
    pay = shop.task()(lambda: shop.scoped.add(Row(name="payment")))

    with shop.site.app_context():
        callers = shop.scoped()
        pay.enqueue()
        t.run_until_idle()
        assert shop.scoped() is callers

    assert rows(shop) == flushed == ["payment"]


@pytest.mark.parametrize("context", ["only", "nested", "of a new application"])
def test_flask_task_can_open_application_contexts(flask_shop, context):
    shop = flask_shop
    shop.opens_context = context == "nested"

    @shop.task(retry=1)
    def pay(fails: bool) -> str:
        site = shop.create_site() if context == "of a new application" else shop.site
        with site.app_context():
            shop.scoped.add(Row(name=f"committed {fails}"))
            shop.scoped.commit()
            shop.scoped.add(pending := Row(name=f"pending {fails}"))
        with suppress(Declined), site.app_context():
            shop.scoped.add(Row(name="half"))
            raise Declined
        shop.ship.enqueue()
        assert not fails
        return pending.name

    pay.enqueue(True)
    with shop.app.worker(slots=1):
        assert pay.enqueue(False).result("30s") == "pending False"
    shop.relay()

    assert (rows(shop), len(shop.jobs())) == (["committed False", "pending False"], 1)


@pytest.mark.parametrize(
    ("inner", "outer", "kept"),
    [
        ("commit", "commit", ["first", "inner", "outer"]),
        ("raise", "commit", ["first", "outer"]),
        ("flush", "rollback", ["first"]),
        ("rollback", "commit", None),
        ("commit", "rollback", None),
    ],
)
def test_context_inside_uncommitted_work_leaves_the_plain_rows_or_fails(flask_shop, t, inner, outer, kept):
    shop = flask_shop
    shop.opens_context = True

    @shop.task(retry=1)
    def pay() -> None:
        shop.scoped.add(Row(name="first"))
        shop.scoped.commit()
        shop.scoped.add(Row(name="outer"))
        with suppress(Declined), shop.site.app_context():
            assert shop.scoped.get(Row, "first")
            shop.scoped.add(Row(name="inner"))
            if inner == "raise":
                raise Declined
            getattr(shop.scoped, inner)()
        getattr(shop.scoped, outer)()

    pay.enqueue()
    t.run_until_idle()

    assert rows(shop) == (kept or [])
    assert t.result(pay).ok if kept else "Commit before you open" in t.result(pay).error


def test_end_of_a_context_detaches_only_its_own_objects(flask_shop, t):
    shop = flask_shop
    shop.opens_context = True
    shop.sql("insert into program_row values ('outer'), ('inner')")

    @shop.task(retry=1)
    def pay() -> None:
        outer = shop.scoped.get(Row, "outer")
        with shop.site.app_context():
            inner = shop.scoped.get(Row, "inner")
        assert shop.scoped.get(Row, "inner") is not inner
        outer.name = f"saw {inner.name}"

    pay.enqueue()
    t.run_until_idle()

    assert rows(shop) == ["inner", "saw inner"]


@pytest.mark.parametrize(("caller_writes", "kept"), [(False, ["payment"]), (True, [])])
def test_direct_call_commits_unless_its_request_has_uncommitted_rows(flask_shop, caller_writes, kept):
    shop = flask_shop
    pay = shop.task()(lambda: shop.write("payment"))

    with shop.site.app_context():
        shop.write("order") if caller_writes else shop.execute("select 1")
        pay()

    assert shop.entries() == kept


@pytest.mark.parametrize("opens_context", [False, True])
@pytest.mark.parametrize("use", ["add", "change", "read"])
def test_write_through_flasks_session_fails_a_task_that_has_another(flask_shop, t, use, opens_context):
    shop = flask_shop
    shop.opens_context = not opens_context
    shop.sql("insert into program_row values ('order')")

    @shop.task(atomic=Database(shop.app, sessionmaker(shop.engine)), retry=1)
    def pay() -> None:
        with shop.site.app_context() if opens_context else nullcontext():
            if use == "add":
                shop.scoped.add(Row(name="payment"))
            else:
                shop.scoped.get(Row, "order").name = "paid" if use == "change" else "order"

    pay.enqueue()
    t.run_until_idle()

    assert t.result(pay).ok if use == "read" else "Database(app, db.session)" in t.result(pay).error


def test_session_with_a_replica_reads_and_writes_in_the_tasks_transaction(one_shop, t, tmp_path):
    replica = create_engine(f"sqlite:///{tmp_path}/replica.db", poolclass=NullPool)
    Base.metadata.create_all(one_shop.outside)

    class RoutingSession(Session):
        def get_bind(self, mapper=None, clause=None):
            return one_shop.engine if self._flushing else replica

    db = Database(one_shop.app, sessionmaker(class_=RoutingSession))

    @one_shop.task(atomic=db, retry=1)
    def pay(fails: bool) -> list[str]:
        db.session.add(Row(name=f"fails: {fails}"))
        db.session.commit()
        assert not fails
        return list(db.session.scalars(select(Row.name)))

    pay.enqueue(True)
    job = pay.enqueue(False)
    t.run_until_idle()

    assert job.result() == rows(one_shop) == ["fails: False"]
