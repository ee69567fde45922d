"""A job whose writes or calls were lost does not succeed, and correct code that looks alike still does."""

import asyncio
import gc
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from sqlalchemy import Engine, NullPool, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from relet import App, AsyncFlow, Context
from relet.errors import JobFailed, UsageError
from relet.testing import relet_test
from tests.atomic.orms import with_driver

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
INSERT = text("insert into payments values (1, 100)")


class Base(DeclarativeBase): ...


class Payment(Base):
    __tablename__ = "payments"
    id: Mapped[int] = mapped_column(primary_key=True)
    cents: Mapped[int]


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def session(engine: Engine):
    session = scoped_session(sessionmaker(engine))
    yield session
    session.remove()


def run(app: App, function):
    with relet_test(app, errors="ignore") as t:
        job = app.task(name="work")(function).enqueue()
        t.run_until_idle(skip_ahead=True)
        return job.state, len(job.attempts), job.info().error or ""


def payments(engine: Engine) -> int:
    with engine.connect() as connection:
        return connection.scalar(text("select count(*) from payments"))


WRITES = {
    "add": lambda session: session.add(Payment(id=1, cents=100)),
    "flush": lambda session: (session.add(Payment(id=1, cents=100)), session.flush()),
    "statement": lambda session: session.execute(INSERT),
}


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("hook_ends_with", [None, "remove", "rollback", "commit"])
def test_job_succeeds_only_if_its_session_is_committed(engine, session, write, hook_ends_with):
    app = App()
    if hook_ends_with:

        @app.around_run
        def end_session():
            yield
            getattr(session, hook_ends_with)()

    def work() -> None:
        WRITES[write](session)

    state, attempts, error = run(app, work)

    is_saved = hook_ends_with == "commit"
    assert (state, attempts, payments(engine)) == (("succeeded", 1, 1) if is_saved else ("dead", 1, 0))
    assert is_saved or "Call its commit()" in error


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize(("end", "state"), [("nothing", "dead"), ("rollback", "succeeded"), ("raise", "succeeded")])
@pytest.mark.parametrize("is_async", [False, True])
def test_closing_a_session_discards_writes_only_on_purpose(engine, write, end, state, is_async):
    def use(session) -> None:
        WRITES[write](session)
        if end == "raise":
            raise KeyError
        if end == "rollback":
            session.rollback()

    def work() -> None:
        with suppress(KeyError), Session(engine) as session:
            use(session)

    async def async_work() -> None:
        async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"), poolclass=NullPool)
        with suppress(KeyError):
            async with AsyncSession(async_engine) as session:
                await session.run_sync(use)

    assert run(App(), async_work if is_async else work)[0] == state


def test_job_does_not_succeed_with_an_uncommitted_enqueue(shared_url):
    engine = create_engine(with_driver(shared_url), poolclass=NullPool)
    session = Session(engine)
    with App(shared_url) as app:
        mail = app.task(name="mail")(lambda: None)
        job = app.task(name="work")(lambda: mail.options(tx=session).enqueue() and None).enqueue()
        with app.worker(), pytest.raises(JobFailed, match="uncommitted writes"):
            job.result("30s")


def test_open_session_that_has_only_read_or_autocommitted_loses_nothing(engine, session):
    autocommit = sessionmaker(engine.execution_options(isolation_level="AUTOCOMMIT"))()

    def work() -> None:
        autocommit.add(Payment(id=1, cents=100))
        autocommit.flush()
        session.get(Payment, 1).cents = 100

    assert run(App(), work)[0] == "succeeded"
    assert payments(engine) == 1


def test_failed_commit_in_a_hook_makes_a_dead_letter_without_a_retry(session):
    app = App()

    @app.around_run
    def transaction():
        with session.begin():
            yield

    def work() -> None:
        session.add(Payment(id=1, cents=None))

    state, attempts, error = run(app, work)

    assert (state, attempts) == ("dead", 1)
    assert "IntegrityError" in error


def test_lost_writes_fail_their_test(session):
    app = App()

    @app.task
    def work() -> None:
        session.execute(INSERT)

    with relet_test(app, errors="raise") as t:
        work.enqueue()
        with pytest.raises(Exception, match="uncommitted writes"):
            t.run_until_idle()


def test_checkpoint_is_refused_only_after_an_uncommitted_write_of_a_connection(engine):
    def work(ctx: Context) -> None:
        with engine.begin() as connection:
            connection.execute(text("select * from payments"))
            ctx.checkpoint(1)
            connection.execute(INSERT)
            with pytest.raises(UsageError, match="skip that work"):
                ctx.checkpoint(2)
        ctx.checkpoint(3)

    assert run(App(), work)[0] == "succeeded"


@pytest.mark.parametrize("dropped", ["aenqueue", "aemit", "send", "step"])
def test_call_without_await_fails_its_job(dropped):
    app = App()

    @app.task
    async def send() -> None: ...

    async def job() -> None:
        {"aenqueue": send.aenqueue, "aemit": lambda: app.aemit("paid"), "send": send}[dropped]()

    async def in_flow(flow: AsyncFlow) -> None:
        flow.step(send.call())  # relet: ok

    state, attempts, error = run(app, in_flow if dropped == "step" else job)

    assert (state, attempts) == ("dead", 1)
    assert f"await {dropped}(" in error


def test_other_coroutines_do_not_fail_a_job():
    app = App()

    @app.task
    async def send() -> None: ...

    garbage = [[send()]]
    garbage[0].append(garbage[0])

    async def work() -> None:
        garbage.clear()
        gc.collect()  # This finds the coroutine that earlier code has dropped.
        asyncio.sleep(0)
        send().close()
        cancelled = asyncio.create_task(send.aenqueue())
        cancelled.cancel()
        with suppress(asyncio.CancelledError):
            await cancelled

    assert run(app, work)[0] == "succeeded"
