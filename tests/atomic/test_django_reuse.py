"""Django jobs reuse their connections to PostgreSQL, and none inherits another's session."""

import os
from contextlib import closing

import pytest
from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.db.backends.signals import connection_created
from psycopg import IsolationLevel, sql
from psycopg.types.string import TextLoader

from relet import Retry
from relet.errors import JobFailed
from relet.work.cleanup.django_spares import _has_tested_psycopg
from tests.atomic.orms import DjangoShop
from tests.atomic.test_switchovers import address_of_old_primary
from tests.support.proxy import PostgresProxy
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow

PID = "select pg_backend_pid()"
STATE = """
select current_user::text, current_setting('search_path'), current_setting('TimeZone'),
    current_setting('work_mem'), to_regclass('pg_temp.scratch') is null,
    (select count(*) from pg_locks where pid = pg_backend_pid() and objid = 4242),
    (select count(*) from pg_listening_channels()), (select count(*) from pg_cursors where name = 'held'),
    (select count(*) from pg_prepared_statements where name = 'mine')
"""
LEAVE_STATE = """
create temp table scratch (); listen news; declare held cursor with hold for select 1; prepare mine as select 1;
select pg_advisory_lock_shared(4242); set work_mem = '77MB'; set time zone 'Asia/Tokyo'; set search_path = acme;
set role pg_monitor
"""
SETTINGS = {
    "defaults": {},
    "max age": {"CONN_MAX_AGE": 600},
    "no max age": {"CONN_MAX_AGE": None, "TIME_ZONE": "Europe/Oslo"},
    "role": {"OPTIONS": {"assume_role": "pg_database_owner", "isolation_level": 3}},
    "prepared": {"OPTIONS": {"server_side_binding": True, "prepare_threshold": 0}},
    "pool": {"OPTIONS": {"pool": {"min_size": 1}}},
}


@pytest.fixture
def shop(app, pg_url, request):
    with closing(DjangoShop(app, pg_url, **SETTINGS[getattr(request, "param", "defaults")])) as shop:
        shop.sql("grant all on all tables in schema public to pg_database_owner")
        yield shop
        connection.close()
        connection.close_pool()


def declare(shop, kind, body, **options):
    async def in_thread():
        return await sync_to_async(body)()

    in_thread.__name__ = body.__name__
    return shop.task(atomic=kind == "atomic", **{"retry": 1} | options)(in_thread if kind == "async" else body)


def pid_task(shop):
    return shop.task(atomic=False, retry=1)(lambda: shop.execute(PID)[0][0])


def result(task):
    return task.enqueue().result(WAIT_SECONDS)


def is_connected(shop, pid):
    return bool(shop.sql(f"select from pg_stat_activity where pid = {pid}"))


@pytest.mark.parametrize("kind", ["plain", "atomic", "async"])
@pytest.mark.parametrize("shop", SETTINGS, indirect=True)
def test_job_gets_a_used_connection_with_a_clean_session(shop, app, kind):
    def look_and_leave_state():
        driver = connection.cursor().connection
        seen = [shop.execute(PID)[0][0], *shop.execute(STATE)[0], driver.isolation_level, driver.deferrable]
        driver.execute(LEAVE_STATE, prepare=False)
        driver.adapters.register_loader("int8", TextLoader)
        if kind != "atomic":
            driver.deferrable = True
        return seen

    task = declare(shop, kind, look_and_leave_state)
    with app.worker(slots=1):
        first, *later = seen = [result(task) for _ in range(6)]

    assert [state for _, *state in later] == [first[1:]] * 5
    assert len({pid for pid, *_ in seen}) < len(seen)


def with_setting_prepended(execute, statement, *rest):
    return execute(f"set app.tenant = 'acme'; {statement}", *rest)


def through_a_wrapper(cursor):
    with connection.execute_wrapper(with_setting_prepended):
        cursor.execute("select 1")


SETTERS = {
    "set local": lambda cursor: cursor.execute("begin; /* tenant */ SET LOCAL app.tenant = 'acme'; commit"),
    "quoted": lambda cursor: cursor.execute("""set "app.tenant" to 'acme'"""),
    "parameter": lambda cursor: cursor.execute("select set_config(%s, %s, true)", ["app.tenant", "acme"]),
    "callproc": lambda cursor: cursor.callproc("set_config", ["app.tenant", "acme", True]),
    "many": lambda cursor: cursor.executemany("select set_config('app.tenant', %s, true)", [["acme"]]),
    "driver": lambda cursor: cursor.connection.execute(sql.SQL("set {} = 1").format(sql.Identifier("app", "tenant"))),
    "wrapper": through_a_wrapper,
}
TENANT = f"{PID}, current_setting('app.tenant', true)"


@pytest.mark.parametrize(
    ("shop", "setter"),
    [*(("defaults", setter) for setter in SETTERS), ("max age", "set local"), ("pool", "set local")],
    indirect=["shop"],
)
def test_custom_setting_is_missing_in_the_next_job(shop, app, setter):
    def look_and_set():
        tenant = shop.execute(TENANT)[0][1]
        SETTERS[setter](connection.cursor())
        return tenant

    task = declare(shop, "plain", look_and_set)
    with app.worker(slots=1):
        assert [result(task) for _ in range(3)] == [None] * 3


@pytest.mark.parametrize(("shop", "connections"), [("defaults", 2), ("max age", 1)], indirect=["shop"])
def test_database_with_policies_gets_reuse_only_on_request(shop, app, connections):
    shop.sql("create table invoices (); create policy own on invoices using (true)")
    task = pid_task(shop)
    try:
        with app.worker(slots=1):
            assert len({result(task) for _ in range(2)}) == connections
    finally:
        shop.sql("drop table invoices")


@pytest.mark.parametrize("shop", ["max age"], indirect=True)
def test_wrappers_of_connection_created_do_not_pile_up(shop, app):
    calls = []

    def always(execute, *call):
        return calls.append("always") or execute(*call)

    def once(execute, *call):
        return calls.append("once") or execute(*call)

    def set_up(connection, **_signal):
        connection.execute_wrappers += [always, lambda execute, *call: calls.append("new") or execute(*call)]
        if not hasattr(connection, "is_set_up"):
            connection.is_set_up = True
            connection.execute_wrappers.append(once)

    def query():
        calls.clear()
        shop.execute(PID)
        return sorted(calls)

    task = declare(shop, "plain", query)
    connection_created.connect(set_up)
    with app.worker(slots=1):
        assert [result(task) for _ in range(3)] == [["always", "new", "once"]] * 3
    connection_created.disconnect(set_up)


def test_lock_ends_with_its_job(shop, app):
    task = shop.task(atomic=False)(lambda: shop.execute("select pg_advisory_lock(7)") and None)
    with app.worker():
        result(task)
        assert shop.sql("select pg_try_advisory_lock(7)") == [(True,)]


def test_each_job_gets_what_connection_created_sets_up(shop, app):
    def set_up(connection, **_signal):
        connection.cursor().execute("set app.region = 'north'")

    task = shop.task(atomic=False)(lambda: shop.execute(f"{PID}, current_setting('app.region')")[0])
    connection_created.connect(set_up)
    with app.worker(slots=1):
        assert [result(task)[1] for _ in range(3)] == ["north"] * 3
    connection_created.disconnect(set_up)


@pytest.mark.parametrize("shop", ["max age"], indirect=True)
def test_changed_parameters_get_a_new_connection_in_place_of_the_old_one(shop, app):
    @shop.task(atomic=False)
    def visit(name: str) -> tuple[int, str]:
        connection.settings_dict["OPTIONS"] = {"application_name": name}
        return shop.execute(f"{PID}, current_setting('application_name')")[0]

    with app.worker(slots=1):
        (old, first), (_, second) = (visit.enqueue(name).result(WAIT_SECONDS) for name in "ab")
        until(lambda: not is_connected(shop, old))

    assert (first, second) == ("a", "b")


@pytest.mark.parametrize("shop", ["max age"], indirect=True)
def test_changed_isolation_level_applies_to_the_next_job(shop, app):
    @shop.task(atomic=False)
    def visit(level: str) -> str:
        connection.settings_dict["OPTIONS"] = {"isolation_level": IsolationLevel[level]}
        with transaction.atomic():
            return shop.execute("show transaction_isolation")[0][0]

    with app.worker(slots=1):
        levels = [visit.enqueue(level).result(WAIT_SECONDS) for level in ("READ_COMMITTED", "SERIALIZABLE")]

    assert levels == ["read committed", "serializable"]


def test_idle_worker_keeps_no_connection(shop, app):
    task = pid_task(shop)
    with app.worker():
        pid = result(task)
        until(lambda: not is_connected(shop, pid))


@pytest.mark.parametrize("shop", ["no max age"], indirect=True)
def test_stopped_worker_keeps_no_connection(shop, app):
    task = pid_task(shop)
    with app.worker():
        pid = result(task)
        assert is_connected(shop, pid)
    until(lambda: not is_connected(shop, pid))


@pytest.mark.parametrize("shop", ["no max age"], indirect=True)
def test_connection_that_the_server_has_ended_costs_no_attempt(shop, app):
    task = pid_task(shop)
    with app.worker(slots=1):
        pid = result(task)
        shop.sql(f"select pg_terminate_backend({pid}, 30000)")
        assert result(task) != pid


@pytest.mark.parametrize("shop", ["no max age"], indirect=True)
def test_code_outside_jobs_and_forked_children_get_no_spare(shop, app):
    task = pid_task(shop)

    @shop.task(atomic=False, retry=1)
    def fork(spare: int) -> int:
        if not (child := os.fork()):
            try:
                os._exit(shop.execute(PID)[0][0] == spare)
            finally:
                os._exit(2)
        return os.waitpid(child, 0)[1]

    with app.worker(slots=1):
        pid = result(task)
        assert shop.execute(PID)[0][0] != pid
        assert (fork.enqueue(pid).result(WAIT_SECONDS), result(task)) == (0, pid)


def test_transaction_that_a_job_leaves_open_is_not_continued(shop, app):
    @shop.task(atomic=False)
    def forget() -> None:
        shop.execute("begin")
        shop.write("forgotten")

    @shop.task()
    def pay() -> None:
        shop.write("payment")

    with app.worker(slots=1):
        result(forget)
        result(pay)

    assert shop.entries() == ["payment"]


def test_cursor_of_an_earlier_job_cannot_abort_a_transaction(shop, app):
    cursors = []

    @shop.task()
    def read() -> None:
        cursors.append(connection.chunked_cursor())
        cursors[0].execute("select 1")

    @shop.task(retry=1)
    def pay() -> None:
        cursors.pop().close()  # As the collection of an unfinished `iterator()` does.
        shop.write("payment")

    with app.worker(slots=1):
        result(read)
        result(pay)

    assert shop.entries() == ["payment"]


@pytest.mark.parametrize("reply", [b"COMMIT", b"UNLISTEN"])
def test_lost_reply_to_a_commit_or_a_reset_repeats_nothing(app, pg_url, reply):
    with PostgresProxy(pg_url) as proxy, closing(DjangoShop(app, proxy.url)) as shop:
        task = shop.task(retry=1)(lambda: shop.write("payment"))
        trap = proxy.trap("backend", 2, containing=reply)
        with app.worker(slots=1):
            for _ in range(3):
                result(task)

        assert (trap.sprung.is_set(), shop.entries()) == (True, ["payment"] * 3)


def test_async_job_leaves_a_read_only_primary(shop, app, pg_url):
    def pay():
        shop.write("payment")

    task = declare(shop, "async", pay, retry=Retry(1, first="200ms", outage=10))
    with app.worker(slots=1):
        with address_of_old_primary(pg_url):
            job = task.enqueue()
            until(lambda: job.attempts)
        job.result(WAIT_SECONDS)

    assert shop.entries() == ["payment"]


def rows_in_a_block():
    with transaction.atomic():
        yield from range(3)


@pytest.mark.parametrize("kind", ["plain", "atomic"])
@pytest.mark.parametrize("leak", ["generator", "error"])
def test_block_that_a_job_leaves_open_swallows_no_later_write(app, shop, kind, leak):
    shop.sql("create table notes (text text)")

    def careless():
        if leak == "error":
            transaction.atomic().__enter__()
            raise ValueError("before the exit")
        cycle = [rows_in_a_block()]
        cycle.append(cycle)
        next(cycle[0])
        shop.execute("insert into notes values ('lost') returning 1")

    def careful():
        shop.execute("insert into notes values ('kept') returning 1")

    first, second = declare(shop, kind, careless), declare(shop, "plain", careful)
    with app.worker(slots=1):
        with pytest.raises(JobFailed, match="before the exit" if leak == "error" else "has ended inside an atomic"):
            result(first)
        result(second)
        assert [text for (text,) in shop.sql("select text from notes")] == ["kept"]


def test_job_that_only_reads_in_a_block_that_it_leaves_open_succeeds(app, shop):
    def read():
        transaction.atomic().__enter__()
        return shop.execute("select 7")[0][0]

    task = declare(shop, "plain", read)
    with app.worker(slots=1):
        assert result(task) == 7


def test_untested_psycopg_costs_only_the_reuse(shop, monkeypatch, request, caplog):
    monkeypatch.setattr("psycopg.__version__", "3.1.18")
    _has_tested_psycopg.cache_clear()
    request.addfinalizer(_has_tested_psycopg.cache_clear)
    task = pid_task(shop)

    with shop.app.worker(slots=1):
        assert result(task) != result(task)

    assert caplog.text.count("was not tested with the installed version 3.1.18") == 1
