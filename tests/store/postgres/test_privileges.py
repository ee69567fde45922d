"""No function lets a role do more than its table privileges allow, and the documented roles need no further grant."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import pytest
from psycopg.errors import InsufficientPrivilege

from relet.clock import DAY
from relet.job.outcome import Ended
from relet.store.db.tables import steps
from relet.store.postgres import migrate as migration
from relet.store.postgres.open import migrate_postgres, open_postgres
from tests.store.helpers import Worker, decide, new, news, put
from tests.store.postgres.conftest import Raw
from tests.support.old_schema import migrate_to
from tests.support.postgres import Databases, find_binaries

CreateRole = Callable[[str], str]

LAST_SCHEMA_WITHOUT_CHECKS = 21
"""The last schema whose functions did not check their callers."""

WORKER = """
grant usage on schema relet to {role};
grant select, insert, update, delete on all tables in schema relet to {role};
grant usage on all sequences in schema relet to {role};
"""
DEFAULT_PRIVILEGES = """
alter default privileges in schema relet grant select, insert, update, delete on tables to {role};
alter default privileges in schema relet grant usage on sequences to {role};
"""
"""These two are the grants in the released documentation. Provisioning scripts contain them, so do not add to them."""

PRODUCER = WORKER.replace(", delete", "")
READERS = {
    "one view": "grant usage on schema relet to {role}; grant select on relet.v_jobs to {role}",
    "backup": """grant usage on schema relet to {role};
                 grant select on all tables in schema relet to {role};
                 grant select on all sequences in schema relet to {role}""",
    "pg_read_all_data": "grant pg_read_all_data to {role}",
}

ARGUMENTS = {
    "bigint": f"{-30 * DAY}",
    "integer": "7",
    "boolean": "true",
    "jsonb": """'[["api", "key", 1, 1]]'""",
    "text": "'default'",
    "uuid": "'00000000-0000-0000-0000-000000000000'",
    "regclass": "'relet.job'",
    "regclass[]": "'{relet.job}'",
    "bigint[]": "'{1}'",
    "tid[]": "array['(0,1)'::tid]",
    "text[]": "'{default}'",
    "uuid[]": "'{00000000-0000-0000-0000-000000000000}'",
}
"""A value for each parameter type. With a negative age, every job counts as expired."""

FUNCTIONS = """
select p.proname, p.prosecdef, p.prorettype = 'trigger'::regtype, p.proargtypes::regtype[]::text[],
       (select string_agg(format('%I %s', a.attname, a.atttypid::regtype), ', ') from pg_attribute a
        where a.attrelid = (select min(t.tgrelid) from pg_trigger t where t.tgfoid = p.oid)
          and a.attnum > 0 and not a.attisdropped)
from pg_proc p where p.pronamespace = 'relet'::regnamespace order by 1
"""
ADD_WEBHOOK = """
insert into relet.webhook (name, url, format, events, queues, tasks, secrets, active, failures, changed_by, changed_at)
values ('all', 'http://127.0.0.1/never-called', 'json', '["*"]', '[]', '[]', '[]', 1, 0, 'test', 0)
"""


class Function(NamedTuple):
    """A function in Relet's schema, as `pg_proc` describes it."""

    name: str
    is_definer: bool
    is_trigger: bool
    parameter_types: list[str]
    trigger_columns: str | None

    def call(self) -> str:
        """Return SQL that runs the function. A trigger function is attached to a temporary table for that."""
        if not self.is_trigger:
            arguments = ", ".join(f"({ARGUMENTS[name]})::{name}" for name in self.parameter_types)
            return f"select relet.{self.name}({arguments})"
        return f"""
            create temporary table own ({self.trigger_columns or ""}) on commit drop;
            create trigger own after insert on own referencing new table as fresh
                for each row execute function relet.{self.name}();
            insert into own default values"""


@pytest.fixture
def url(pg_url: str) -> str:
    """Start with an empty database, because these tests decide when it is migrated."""
    return pg_url


@pytest.fixture
def create_role(raw: Raw) -> Iterator[CreateRole]:
    """Provide a function that creates a role, runs the given grants for it and returns its name."""
    roles: list[str] = []

    def create(grants: str) -> str:
        role = f"relet_test_{uuid4().hex[:12]}"
        raw.execute(f"create role {role} login".encode())
        roles.append(role)
        raw.execute(grants.format(role=role).encode())
        return role

    yield create
    for role in reversed(roles):
        raw.execute(f"drop owned by {role} cascade; drop role {role}".encode())


@pytest.fixture
def history(url: str, raw: Raw) -> None:
    """Migrate the store, and give each `security definer` function something to change."""
    migrate_postgres(url)
    finish_jobs(url)
    raw.execute("insert into relet.retired values (relet.day_id(0), relet.day_id(86400000000))")
    raw.execute(ADD_WEBHOOK)


def url_for(url: str, role: str) -> str:
    parts = urlsplit(url)
    return parts._replace(netloc=f"{role}@{parts.hostname}:{parts.port}").geturl()


def finish_jobs(url: str) -> None:
    with closing(open_postgres(url)) as store:
        worker = Worker(store)
        put(store, *news(3))
        worker.settle(*[decide(claim, Ended.SUCCESS) for claim in worker.claim(3)])


def snapshot(raw: Raw) -> dict[str, object]:
    """Return the content of every table and sequence, and which triggers are enabled."""
    tables = raw.execute("select tablename from pg_tables where schemaname = 'relet'").fetchall()
    queries = {str(name): f"select t::text from relet.{name} t order by 1" for (name,) in tables}
    queries["sequences"] = "select sequencename, last_value from pg_sequences order by 1"
    queries["triggers"] = "select oid, tgenabled from pg_trigger order by 1"
    return {name: raw.execute(query.encode()).fetchall() for name, query in queries.items()}


def unguarded_functions(raw: Raw, caller_url: str) -> list[str]:
    """Run every function as the caller. Return the names of the `security definer` functions that did not refuse.

    A privilege error is required of them because the sample arguments may give a future function nothing to change."""
    functions = [Function._make(row) for row in raw.execute(FUNCTIONS.encode()).fetchall()]
    with psycopg.connect(caller_url, autocommit=True) as caller:
        allowed = [function for function in functions if not is_refused(caller, function)]
    return [function.name for function in allowed if function.is_definer]


def is_refused(caller: Raw, function: Function) -> bool:
    """Run the function, and return whether it failed for lack of a privilege."""
    try:
        caller.execute(function.call().encode())
    except psycopg.Error as error:
        return isinstance(error, InsufficientPrivilege)
    return False


def assert_can_work(url: str, raw: Raw) -> None:
    """Check that the URL's role can enable webhooks, run jobs, and create and drop partitions."""
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(ADD_WEBHOOK)
        connection.execute("select relet.listen_out()")
        finish_jobs(url)
        assert connection.execute("select event from relet.outbox").fetchall() == [("job.succeeded",)] * 3
        assert connection.execute("select relet.ensure_partitions(10)").fetchone() != (0,)
    with closing(open_postgres(url)) as store:
        for _ in range(3):
            store.prune(-30 * DAY, -30 * DAY, 100)
    assert raw.execute("select count(*) from relet.job").fetchone() == (0,)


@pytest.mark.slow
@pytest.mark.usefixtures("history")
@pytest.mark.parametrize("reader", READERS)
def test_read_only_role_cannot_write_through_any_function(url: str, raw: Raw, create_role: CreateRole, reader: str):
    role = create_role(READERS[reader])
    before = snapshot(raw)

    assert unguarded_functions(raw, url_for(url, role)) == []
    assert snapshot(raw) == before


@pytest.mark.slow
@pytest.mark.usefixtures("history")
def test_superuser_who_switched_to_a_read_only_role_cannot_write_through_sql_functions(
    url: str, raw: Raw, create_role: CreateRole
):
    role = create_role(READERS["one view"])
    before = snapshot(raw)

    assert unguarded_functions(raw, f"{url}?options=-crole%3D{role}") == []
    assert snapshot(raw) == before


@pytest.mark.slow
@pytest.mark.usefixtures("history")
def test_privilege_audit_detects_a_new_sql_function_that_does_not_check_its_caller(
    url: str, raw: Raw, create_role: CreateRole
):
    raw.execute("create function relet.new_plain(n integer) returns integer language sql security definer return n")
    raw.execute(
        "create function relet.new_trigger() returns trigger language plpgsql security definer"
        " as $$ begin return null; end $$"
    )
    role = create_role(READERS["one view"])

    assert unguarded_functions(raw, url_for(url, role)) == ["new_plain", "new_trigger"]


@pytest.mark.usefixtures("history")
def test_every_security_definer_function_sets_a_fixed_search_path(raw: Raw):
    unsafe = raw.execute(
        "select proname from pg_proc where pronamespace = 'relet'::regnamespace and prosecdef"
        " and not coalesce('search_path=pg_catalog, pg_temp' = any(proconfig), false)"
    )

    assert unsafe.fetchall() == []


@pytest.mark.slow
@pytest.mark.usefixtures("history")
def test_read_only_user_cannot_gain_write_access_through_a_materialized_view(
    url: str, raw: Raw, create_role: CreateRole
):
    role = create_role(READERS["one view"] + "; create schema reports authorization {role}")
    with psycopg.connect(url_for(url, role), autocommit=True) as reader:
        reader.execute(f"create materialized view reports.v as select relet.retire({-30 * DAY}, 9) with no data")
    before = snapshot(raw)

    with pytest.raises(InsufficientPrivilege):
        raw.execute("refresh materialized view reports.v")
    assert snapshot(raw) == before


@pytest.mark.slow
@pytest.mark.usefixtures("history")
def test_producer_role_can_enqueue_jobs_but_cannot_delete_job_history(url: str, raw: Raw, create_role: CreateRole):
    producer_url = url_for(url, create_role(PRODUCER))
    before = snapshot(raw)

    assert unguarded_functions(raw, producer_url) == [
        "advance_sequences",
        "delete_key_locks",
        "listen_out",
        "record_home",
    ], "it may draw from sequences, lock keys, and change webhooks and the table origin"
    after = snapshot(raw)
    assert after.keys() == before.keys()
    assert [after[name] for name in ("job", "finished", "retired")] == [
        before[name] for name in ("job", "finished", "retired")
    ]
    with closing(open_postgres(producer_url)) as store:
        assert len(put(store, *news(2))) == 2


@pytest.mark.slow
@pytest.mark.usefixtures("history")
def test_permission_error_names_the_role_and_the_missing_privilege(url: str, create_role: CreateRole):
    role = create_role(PRODUCER)

    with (
        psycopg.connect(url_for(url, role)) as producer,
        pytest.raises(InsufficientPrivilege, match=rf"role {role} needs the privilege delete on table relet\.job "),
    ):
        producer.execute("select relet.retire(0, 1)")


@pytest.mark.slow
@pytest.mark.parametrize("created", ["before the upgrade", "after the upgrade"])
@pytest.mark.parametrize(
    "grants",
    [
        pytest.param(WORKER + DEFAULT_PRIVILEGES, id="documented"),
        pytest.param(WORKER, id="without default privileges"),
        pytest.param("grant {group} to {role}", id="group"),
        pytest.param(
            "alter role {role} noinherit; grant {group} to {role}; alter role {role} set role {group}", id="set role"
        ),
        pytest.param("grant pg_read_all_data, pg_write_all_data to {role}", id="pg_write_all_data"),
    ],
)
def test_role_with_the_documented_worker_privileges_can_run_jobs_without_extra_grants(
    url: str, raw: Raw, create_role: CreateRole, grants: str, created: str
):
    migrate_to(url, LAST_SCHEMA_WITHOUT_CHECKS)
    if created == "after the upgrade":
        migrate_postgres(url)
    role = create_role(grants.replace("{group}", create_role(WORKER)))
    migrate_postgres(url)

    assert_can_work(url_for(url, role), raw)


@pytest.mark.slow
def test_worker_can_get_all_its_table_permissions_from_postgres_default_privileges(
    url: str, raw: Raw, create_role: CreateRole
):
    role = create_role("create schema relet; grant usage on schema relet to {role};" + DEFAULT_PRIVILEGES)
    migrate_postgres(url)

    assert_can_work(url_for(url, role), raw)


@pytest.mark.slow
def test_non_superuser_owner_can_migrate_and_run_jobs(url: str, raw: Raw, create_role: CreateRole):
    owner_url = url_for(url, create_role("create schema relet authorization {role}"))
    migrate_postgres(owner_url)

    assert_can_work(owner_url, raw)


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--no-acl", "--no-owner"]], ids=["with grants", "without grants"])
def test_database_roles_have_the_same_access_after_a_dump_and_restore(
    pg: Databases, url: str, create_role: CreateRole, tmp_path: Path, options: list[str]
):
    migrate_postgres(url)
    reader = create_role(READERS["backup"])
    worker = create_role(WORKER)
    dump = tmp_path / "relet.dump"
    programs = find_binaries()
    subprocess.run([programs / "pg_dump", "-Fc", "--schema=relet", "-f", dump, url_for(url, reader)], check=True)
    database = pg.create_database()
    restored_url = pg.url(database)
    try:
        subprocess.run([programs / "pg_restore", *options, "-d", restored_url, dump], check=True)
        with closing(open_postgres(restored_url)) as store:
            store.adopt()
        with psycopg.connect(restored_url, autocommit=True) as restored:
            if options:
                restored.execute((WORKER.format(role=worker) + READERS["backup"].format(role=reader)).encode())

            assert unguarded_functions(restored, url_for(restored_url, reader)) == []
            assert_can_work(url_for(restored_url, worker), restored)
    finally:
        pg.drop_database(database)


@pytest.mark.slow
def test_upgrade_does_not_wait_for_open_transactions_of_workers(url: str, raw: Raw, monkeypatch: pytest.MonkeyPatch):
    migrate_to(url, LAST_SCHEMA_WITHOUT_CHECKS)
    raw.execute("select relet.retire(0, 1)")  # Creating the missing partitions would have to wait.
    monkeypatch.setattr(migration, "RETRY_TIMEOUT_US", 0)
    monkeypatch.setattr(migration, "pending", lambda _engine, version: steps("postgres")[version:22])
    monkeypatch.setattr(migration, "check", lambda *_: None)
    tables = raw.execute("select 'relet.' || tablename from pg_tables where schemaname = 'relet'").fetchall()
    with psycopg.connect(url) as worker:
        worker.execute(f"lock table {', '.join(str(name) for (name,) in tables)} in row exclusive mode".encode())
        worker.execute("select relet.sweep_retired(1), relet.listen_out()")

        assert migrate_postgres(url) == 1
        worker.execute("select relet.sweep_retired(1), relet.listen_out()")


def test_worker_sees_the_connections_and_the_old_snapshot_of_another_role(url: str, raw: Raw, create_role: CreateRole):
    migrate_postgres(url)
    analyst, worker = create_role("select"), create_role(WORKER)
    with (
        psycopg.connect(url, user=analyst, autocommit=True) as report,
        closing(open_postgres(f"{url}?user={worker}")) as store,
    ):
        report.execute("begin isolation level repeatable read; select")
        for _ in range(20):
            raw.execute("select pg_current_xact_id()")
        facts = store.insights.health()

        blocker = facts["vacuum_blocker"]
        assert (blocker.pid, blocker.role) == (report.info.backend_pid, analyst)
        assert blocker.transactions >= 20
        assert facts["connections"] >= 3


@pytest.mark.slow
@pytest.mark.usefixtures("history")
@pytest.mark.parametrize("keys", ["a", "ab"])
def test_producer_enqueues_unique_jobs_without_the_privilege_to_delete(
    url: str, raw: Raw, create_role: CreateRole, keys: str
):
    with closing(open_postgres(url_for(url, create_role(PRODUCER)))) as store:
        first, again = (put(store, *(new(unique=key) for key in keys)) for _ in range(2))

    assert first == again
    assert raw.execute("select count(*) from relet.unique_key").fetchone() == (len(keys),)
