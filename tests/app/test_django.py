"""Test that an enqueue in a Django atomic block joins its transaction if the app uses the same database."""

import asyncio
import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from contextvars import Context, copy_context
from pathlib import Path
from threading import Barrier, get_ident
from typing import Any

import django
import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.conf import settings
from django.db import connection as default_connection
from django.db import connections, transaction
from psycopg.conninfo import conninfo_to_dict

from relet import App, Task
from relet.contrib.django import url as url_of
from relet.errors import JobFailed, NotFound, SettingsError, UsageError
from relet.testing import relet_test
from tests.app.work import work_off
from tests.support.waiting import until


@pytest.fixture(scope="module", autouse=True)
def project() -> Iterator[None]:
    """Configure Django once for this process.

    Afterwards remove its database, so that other tests' jobs cannot join it.
    """
    if not settings.configured:
        settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
        django.setup()
    yield
    use_database(ENGINE="django.db.backends.dummy")


def use_database(**params: object) -> None:
    """Point Django's default alias at the database with these settings."""
    connections["default"].close()
    merged = connections.configure_settings({"default": params})
    connections.settings["default"].clear()
    connections.settings["default"].update(merged["default"])
    if hasattr(connections._connections, "default"):
        del connections._connections.default


@pytest.fixture(params=["sqlite", "postgres"])
def app(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[App]:
    """Yield an app whose store is in the Django project's database."""
    if request.param == "sqlite":
        use_database(ENGINE="django.db.backends.sqlite3", NAME=str(tmp_path / "django.db"))
    else:
        params = conninfo_to_dict(request.getfixturevalue("migrated_pg_url"))
        use_database(
            ENGINE="django.db.backends.postgresql",
            NAME=params["dbname"],
            HOST=params.get("host", ""),
            PORT=params.get("port", ""),
            USER=params.get("user", ""),
            PASSWORD=params.get("password", ""),
        )
    with App(url_of()) as made:
        with default_connection.cursor() as cursor:
            cursor.execute("create table orders (id integer)")
        yield made
    use_database(ENGINE="django.db.backends.dummy")


@pytest.fixture
def add(app: App) -> Task[[int], int]:
    @app.task(name="add")
    def add(n: int) -> int:
        return n + 1

    return add


def orders() -> int:
    with default_connection.cursor() as cursor:
        cursor.execute("select count(*) from orders")
        return cursor.fetchone()[0]


def place_order() -> None:
    with default_connection.cursor() as cursor:
        cursor.execute("insert into orders values (1)")


@pytest.mark.slow
def test_enqueue_commits_with_atomic_block(app: App, add: Task[[int], int]) -> None:
    with transaction.atomic():
        place_order()
        job = add.enqueue(1)
        with pytest.raises(NotFound, match="your own transaction"):
            job.result()
    assert (work_off(app), job.result(0), orders()) == (1, 2, 1)


@pytest.mark.slow
def test_enqueue_rolls_back_with_atomic_block(app: App, add: Task[[int], int]) -> None:
    with transaction.atomic():
        add.enqueue(1)
        place_order()
        transaction.set_rollback(True)
    assert (app.jobs.list(), orders()) == ([], 0)


@pytest.mark.slow
def test_inner_atomic_block_rolls_back_only_its_own_jobs(app: App, add: Task[[int], int]) -> None:
    with transaction.atomic():
        app.enqueue_many([add.call(1), add.call(2)])
        with transaction.atomic():
            add.enqueue(3)
            transaction.set_rollback(True)
    assert sorted(job.args["n"] for job in app.jobs.list()) == [1, 2]


@pytest.mark.slow
def test_enqueue_outside_atomic_block_is_written_immediately(app: App, add: Task[[int], int]) -> None:
    assert add.enqueue(1).info().args == {"n": 1}


@pytest.mark.slow
def test_django_connection_can_be_passed_explicitly_as_the_transaction_of_an_enqueue(
    app: App, add: Task[[int], int]
) -> None:
    with pytest.raises(UsageError, match="no open transaction"):
        add.options(tx=default_connection).enqueue(1)
    with transaction.atomic():
        add.options(tx=default_connection).enqueue(1)
        add.options(tx=connections["default"]).enqueue(2)
    assert work_off(app) == 2


class TracingProxy:
    """Wraps a connection as the proxies of the package `wrapt` do, which even report the class of their target."""

    def __init__(self, connection: object) -> None:
        vars(self)["__wrapped__"] = connection

    __class__ = property(lambda self: type(self.__wrapped__))

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.__wrapped__, name, value)


def test_enqueue_joins_the_django_transaction_when_a_tracing_proxy_wraps_the_connection(
    app: App, add: Task[[int], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = sqlite3.connect
    monkeypatch.setattr(sqlite3, "connect", lambda *args, **kwargs: TracingProxy(connect(*args, **kwargs)))
    app.close()  # The app's own connection is opened again through the patched function.
    default_connection.connection = proxy = TracingProxy(default_connection.connection)
    for n in (1, 2):
        with transaction.atomic():
            add.enqueue(n)
            add.options(tx=proxy).enqueue(10 * n)
            transaction.set_rollback(n == 2)
    assert sorted(job.args["n"] for job in app.jobs.list()) == [1, 10]


def test_unsupported_database_engine_is_rejected() -> None:
    use_database(ENGINE="django.db.backends.dummy")
    with pytest.raises(SettingsError, match="unknown"):
        url_of()


def backend() -> tuple[int, int]:
    """Return the PostgreSQL backend PID of this thread's connection, and the thread id."""
    with default_connection.cursor() as cursor:
        cursor.execute("select pg_backend_pid()")
        return cursor.fetchone()[0], get_ident()


@pytest.mark.slow
@pytest.mark.parametrize("app", ["postgres"], indirect=True)
def test_broken_django_connection_is_replaced_before_next_job(app: App) -> None:
    default_connection.close()
    use_database(**{**connections["default"].settings_dict, "CONN_MAX_AGE": None})

    @app.task(name="ask", retry=1)
    def ask() -> tuple[int, int]:
        return backend()

    @app.task(name="break_it", retry=1)
    def break_it(pid: int) -> None:
        with default_connection.cursor() as cursor:
            cursor.execute("select pg_terminate_backend(%s)", [pid])

    with app.worker(slots=1, poll="50ms"):
        first, again = (ask.enqueue().result("45s") for _ in range(2))
        assert first == again, "a connection is kept for as long as CONN_MAX_AGE allows"
        # Break the connection between two runs, without the worker noticing.
        with default_connection.cursor() as cursor:
            cursor.execute("select pg_terminate_backend(%s)", [first[0]])
        second = ask.enqueue().result("45s")
        with pytest.raises(JobFailed, match="terminat"):
            break_it.enqueue(second[0]).result("45s")
        third = ask.enqueue().result("45s")
    assert len({first[0], second[0], third[0]}) == 3
    assert first[1] == second[1] == third[1], "all were in one thread"


@pytest.mark.slow
@pytest.mark.parametrize("app", ["postgres"], indirect=True)
def test_async_jobs_use_orm_concurrently(app: App) -> None:
    both = Barrier(2, timeout=30)

    def meet() -> int:
        pid, _ = backend()
        both.wait()
        return pid

    @app.task(name="meet")
    async def meet_async() -> int:
        return await sync_to_async(meet)()

    with app.worker(poll="50ms"):
        pids = {job.result("60s") for job in [meet_async.enqueue(), meet_async.enqueue()]}
    assert len(pids) == 2
    with default_connection.cursor() as cursor:
        until(lambda: not count_open(cursor, pids))


def count_open(cursor: Any, pids: set[int]) -> int:
    """Count the connections with these backend PIDs that are still open."""
    cursor.execute("select count(*) from pg_stat_activity where pid = any(%s)", [list(pids)])
    return cursor.fetchone()[0]


@pytest.mark.slow
def test_job_run_by_the_test_harness_sees_the_uncommitted_rows_of_the_test(app: App) -> None:
    @app.task(name="count")
    def count() -> int:
        return orders()

    @app.task(name="count_async")
    async def count_async() -> int:
        return await sync_to_async(orders)()

    with transaction.atomic():
        place_order()
        with relet_test(app) as t:
            for task in (count, count_async):
                task.enqueue()
                t.run_until_idle()
                assert t.result(task).value == 1
        transaction.set_rollback(True)
    raw = default_connection.connection
    with app.inline():
        assert count.enqueue().result(0) == 0
    assert default_connection.connection is raw, "a view may have a cursor open on it"


def test_sqlite_url_preserves_special_characters_in_path(tmp_path: Path) -> None:
    folder = tmp_path / "Größe 100%"
    folder.mkdir()
    use_database(ENGINE="django.db.backends.sqlite3", NAME=str(folder / "my shop.db"))
    with App(url_of()) as app:
        app.open()
        with default_connection.cursor() as cursor:
            cursor.execute("select count(*) from relet_job")
    default_connection.close()
    assert (folder / "my shop.db").is_file()
    use_database(ENGINE="django.db.backends.sqlite3", NAME=str(tmp_path / "why?.db"))
    with pytest.raises(SettingsError, match="cannot contain the path"):
        url_of()


def test_postgres_url_uses_django_credentials_and_options() -> None:
    from psycopg.conninfo import conninfo_to_dict

    from relet.contrib.django.configuration import _postgres_url
    from relet.store.external_tx.location import StoreLocation
    from relet.store.postgres.address import Address

    options = {"sslmode": "verify-full", "assume_role": "owner", "pool": True, "port": "6432"}
    database = {"NAME": "my shop", "HOST": "one,two", "PASSWORD": "a b+c&%", "OPTIONS": options}
    wanted = {"dbname": "my shop", "password": "a b+c&%", "sslmode": "verify-full", "options": "-c role=owner"}
    assert wanted.items() <= conninfo_to_dict(Address.parse(_postgres_url(database)).conninfo).items()
    location = StoreLocation(_postgres_url(database))
    assert [location.is_django("postgresql", database | {"PORT": port}) for port in ("", 5432)] == [True, False]


@pytest.mark.slow
@pytest.mark.parametrize("kept", [0, 1])
def test_job_commits_or_rolls_back_with_transaction_when_autocommit_is_off(
    app: App, add: Task[[int], int], kept: int
) -> None:
    transaction.set_autocommit(False)
    add.enqueue(1)
    place_order()
    add.enqueue(2)
    (transaction.commit if kept else transaction.rollback)()
    transaction.set_autocommit(True)
    assert (work_off(app), orders()) == (2 * kept, kept)


def test_job_is_written_immediately_when_django_has_not_opened_its_connection_yet(add: Task[[int], int]) -> None:
    use_database(**connections["default"].settings_dict)
    assert add.enqueue(1).info().args == {"n": 1}


def without_autocommit() -> None:
    use_database(**connections["default"].settings_dict | {"AUTOCOMMIT": False, "CONN_MAX_AGE": None})


@pytest.mark.slow
@pytest.mark.parametrize("kept", [0, 1])
def test_enqueue_can_start_a_django_transaction_when_autocommit_is_off(
    app: App, add: Task[[int], int], kept: int
) -> None:
    without_autocommit()
    add.enqueue(1)
    place_order()
    (transaction.commit if kept else transaction.rollback)()
    assert (work_off(app), orders()) == (kept, kept)


@pytest.mark.slow
def test_enqueue_on_a_separate_connection_does_not_wait_for_django_to_commit(app: App, add: Task[[int], int]) -> None:
    without_autocommit()
    with closing(app.open_store()) as store, app._shared_store.through(store):
        app.enqueue_by_name("add", {"n": 1})
    assert work_off(app) == 1


@pytest.mark.slow
def test_uncommitted_writes_of_task_or_hook_are_rolled_back_and_fail_the_job(
    app: App, add: Task[[int], int], caplog: pytest.LogCaptureFixture
) -> None:
    @app.task(name="pass_on", retry=1)
    def pass_on(n: int) -> None:
        if n < 0:
            raise ValueError(orders())  # A transaction that only reads causes no warning.
        add.enqueue(n)
        if n == 2:
            transaction.commit()

    def warnings() -> int:
        return caplog.text.count("left uncommitted rows or jobs")

    app.on_dead()(lambda _letter: add.enqueue(3))
    forgotten, _, last = app.enqueue_many(map(pass_on.call, (1, 2, -1)))
    without_autocommit()
    with app.worker(slots=1, poll="50ms"):
        until(lambda: last.state == "dead" and warnings() == 3)
    assert [job.args for job in app.jobs.list(task="add")] == [{"n": 2}]
    assert (forgotten.state, "transaction.commit()" in forgotten.info().error) == ("dead", True)


async def enqueue_in_every_way(app: App, add: Task[[int], int]) -> None:
    await add.aenqueue(1)
    await app.aenqueue_many([add.call(2)])
    async with app.batch() as batch:
        batch.add(add.call(3))
    await sync_to_async(place_order)()


@pytest.mark.slow
@pytest.mark.parametrize("kept", [0, 1])
def test_jobs_enqueued_by_async_code_inside_an_atomic_block_commit_or_roll_back_with_it(
    app: App, add: Task[[int], int], kept: int
) -> None:
    with transaction.atomic():
        async_to_sync(enqueue_in_every_way)(app, add)
        transaction.set_rollback(not kept)
    assert (work_off(app), orders()) == (3 * kept, kept)


@pytest.mark.slow
@pytest.mark.parametrize("kept", [0, 1])
def test_jobs_enqueued_by_an_async_view_commit_or_roll_back_with_its_orm_queries(
    app: App, add: Task[[int], int], kept: int
) -> None:
    async def view() -> None:
        async with ThreadSensitiveContext():
            await enqueue_in_every_way(app, add)
            await sync_to_async(transaction.commit if kept else transaction.rollback)()
            await sync_to_async(connections.close_all)()

    without_autocommit()
    asyncio.run(view())
    assert (work_off(app), orders()) == (3 * kept, kept)


@pytest.mark.slow
def test_async_enqueue_without_transaction_is_written_immediately(app: App, add: Task[[int], int]) -> None:
    async def view() -> None:
        async with ThreadSensitiveContext():
            await add.aenqueue(1)
            await sync_to_async(lambda: asyncio.run(add.aenqueue(2)))()  # This loop blocks the ORM's thread.

    async def leave_behind() -> Context:
        return copy_context()

    asyncio.run(view())
    # The context's original thread no longer waits for it.
    async_to_sync(leave_behind)().run(asyncio.run, add.aenqueue(3))
    assert work_off(app) == 3


@pytest.mark.slow
@pytest.mark.parametrize("request_", [ThreadSensitiveContext, nullcontext])
def test_sync_view_can_block_on_async_enqueue_without_deadlock(app: App, add: Task[[int], int], request_: Any) -> None:
    def view(loop: asyncio.AbstractEventLoop) -> None:
        for body in (add.aenqueue(1), app.aenqueue_many([add.call(2)]), app.aemit("go")):
            asyncio.run_coroutine_threadsafe(body, loop).result(60)
        with ThreadPoolExecutor(1) as pool:
            pool.submit(copy_context().run, asyncio.run, add.aenqueue(3)).result(60)

    async def server() -> None:
        async with request_():
            await sync_to_async(view)(asyncio.get_running_loop())

    asyncio.run(server())
    async_to_sync(server)()  # This imitates a view behind a sync middleware.
    assert work_off(app) == 6


@pytest.mark.slow
def test_async_enqueue_joins_the_atomic_block_even_during_a_slow_query(app: App, add: Task[[int], int]) -> None:
    def slow_query() -> None:
        with default_connection.cursor() as cursor:
            cursor.execute(
                "with recursive c(n) as (select 1 union all select n + 1 from c where n < 2e5) select max(n) from c"
            )

    async def view() -> None:
        await asyncio.gather(sync_to_async(slow_query)(), *map(add.aenqueue, range(3)))

    with transaction.atomic():
        async_to_sync(view)()
        transaction.set_rollback(True)
    assert work_off(app) == 0


@pytest.mark.slow
def test_enqueue_joins_the_atomic_block_even_if_django_spells_the_database_address_differently(
    migrated_pg_url: str, new_migrated_pg_url: str
) -> None:
    params = conninfo_to_dict(migrated_pg_url)
    address = {key.upper(): params.get(key, "") for key in ("host", "user", "password")}
    # A leading zero makes the port look different, as the port of a pooler is.
    address["PORT"] = f"0{params.get('port', 5432)}"
    with App(migrated_pg_url) as app:

        @app.task
        def ship() -> None: ...

        for url in (migrated_pg_url, new_migrated_pg_url):
            use_database(ENGINE="django.db.backends.postgresql", NAME=conninfo_to_dict(url)["dbname"], **address)
            with transaction.atomic():
                ship.enqueue()
                waits_for_commit = bool(default_connection.run_on_commit)
                transaction.set_rollback(True)
            use_database(ENGINE="django.db.backends.dummy")
            assert (app.jobs.list(), waits_for_commit) == ([], url == new_migrated_pg_url)


@pytest.mark.slow
def test_async_enqueue_outside_a_django_transaction_does_not_switch_threads(
    app: App, add: Task[[int], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def enqueue_and_roll_back() -> None:
        block = transaction.atomic()
        await sync_to_async(block.__enter__)()
        await add.aenqueue(0)
        await sync_to_async(block.__exit__)(ValueError, ValueError(), None)

    async def request() -> None:
        async with ThreadSensitiveContext():
            await enqueue_and_roll_back()
            with monkeypatch.context() as patch:
                patch.delattr("asgiref.sync.sync_to_async")
                await add.aenqueue(1)
            await enqueue_and_roll_back()
            await sync_to_async(connections.close_all)()

    asyncio.run(request())  # This request's thread is older than the app's first enqueue.
    asyncio.run(request())

    assert len(app.jobs.list()) == 2
