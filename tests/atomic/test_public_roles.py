"""Relet closes its tables to public roles. `relet doctor` reports what stays open, and its advice closes that."""

from contextlib import closing, suppress

import psycopg
import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Column, Integer, NullPool, create_engine

from relet import App
from tests.atomic.orms import METADATA, SqlalchemyShop, django_settings, with_driver
from tests.contrib.programs import Folder
from tests.support.commands import migrate
from tests.support.proxy import PostgresProxy


@pytest.fixture
def admin(pg_url):
    with psycopg.connect(pg_url, autocommit=True) as admin:
        with suppress(psycopg.errors.DuplicateObject, psycopg.errors.UniqueViolation):  # Roles belong to the server.
            admin.execute("create role anon")
        yield admin


def findings(app):
    return [finding for finding in app.doctor().findings if finding.check == "public roles"]


def follow_advice(admin, finding):
    admin.execute(finding.next.partition(": ")[2])


def test_role_that_can_write_the_outbox_is_critical(orm, app, admin, pg_url):
    with closing(orm(app, pg_url)):
        admin.execute("grant all on all tables in schema public to anon")
        (finding,) = findings(app)
        assert finding.level == "bad"
        assert finding.found.startswith("anon can write to public.jobs_outbox, public.jobs_receipt")

        follow_advice(admin, finding)
        assert findings(app) == []
        assert admin.execute("select has_table_privilege('anon', 'entry', 'insert')").fetchone() == (True,)


@pytest.mark.parametrize("is_owner", [True, False])
def test_worker_closes_the_outbox_if_it_may_and_starts_in_any_case(app, admin, pg_url, is_owner):
    with suppress(psycopg.errors.DuplicateObject, psycopg.errors.UniqueViolation):
        admin.execute("create role outbox_relay")
    with closing(SqlalchemyShop(app, pg_url)) as shop:
        admin.execute("grant all on all tables in schema public to anon, outbox_relay")
        with shop.db.connect() as sql:
            sql.run("reset role" if is_owner else "set role outbox_relay")
            shop.new_relay().check(sql)
        assert [finding.level for finding in findings(app)] == ([] if is_owner else ["bad"])
        assert admin.execute("select has_table_privilege('anon', 'entry', 'insert')").fetchone() == (True,)


def open_tables(admin):
    grants = admin.execute("select table_name from information_schema.table_privileges where grantee = 'anon'")
    return {name for (name,) in grants}


@pytest.fixture
def supabase(admin, pg_url):
    """The URL of a database that opens every new table to `anon`."""
    admin.execute("alter default privileges in schema public grant all on tables to anon")
    return pg_url


def test_sqlalchemy_creates_the_outbox_closed(admin, supabase):
    METADATA.create_all(create_engine(with_driver(supabase), poolclass=NullPool))
    assert open_tables(admin) == {"entry"}


@pytest.mark.parametrize("is_offline", [False, True])
def test_alembic_creates_the_outbox_closed_unless_it_only_prints_sql(admin, supabase, is_offline):
    with create_engine(with_driver(supabase), poolclass=NullPool).begin() as connection:
        operations = Operations(MigrationContext.configure(connection, opts={"as_sql": is_offline}))
        for name in ("entry", "jobs_outbox", "jobs_receipt"):
            operations.create_table(name, Column("id", Integer))
    assert open_tables(admin) == (set() if is_offline else {"entry"})


@pytest.mark.slow
def test_django_creates_the_outbox_closed(app, admin, supabase, tmp_path):
    (tmp_path / "conf.py").write_text(
        f"DATABASES = {{'default': {django_settings(supabase)}}}\n"
        "INSTALLED_APPS = ['relet.contrib.django', 'relet.contrib.django.atomic']\n"
        f"RELET = {{'url': 'sqlite:///{tmp_path}/jobs.db'}}"
    )
    Folder(tmp_path, DJANGO_SETTINGS_MODULE="conf", PYTHONPATH=str(tmp_path)).python("-m", "django", "migrate")
    assert open_tables(admin) == {"django_migrations"}


TASKS = """
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker
from relet import App
from relet.contrib.sqlalchemy import Database

app = App("sqlite:///jobs.db")
db = Database(app, sessionmaker(create_engine({url!r})))
"""
PLAIN_SQL = "create table entry (); create table jobs_outbox (); create table jobs_receipt ()"


@pytest.mark.slow
@pytest.mark.parametrize("is_reachable", [True, False])
def test_migrate_closes_the_outbox_in_another_database_if_it_can(admin, supabase, tmp_path, is_reachable):
    admin.execute(PLAIN_SQL)
    url = with_driver(supabase if is_reachable else f"{supabase}_missing")
    (tmp_path / "tasks.py").write_text(TASKS.format(url=url.render_as_string(hide_password=False)))
    Folder(tmp_path).python("-m", "relet", "migrate", "-A", "tasks")
    assert ("jobs_outbox" not in open_tables(admin)) == is_reachable


@pytest.mark.slow
def test_migrate_closes_the_outbox_in_the_database_of_the_store(admin, supabase):
    admin.execute(PLAIN_SQL)
    migrate(supabase)
    assert open_tables(admin) == {"entry"}


SECURED = "grant all on jobs_outbox to anon; alter table jobs_outbox enable row level security"


@pytest.mark.parametrize(
    ("grants", "levels"),
    [
        ("grant select on jobs_receipt to public", ["note"]),
        ("grant update (body) on jobs_outbox to anon", ["bad"]),
        ("grant delete on jobs_outbox to public", ["bad"]),
        ("grant all on entry to public", []),
        ("grant all on jobs_outbox to anon; revoke all on schema public from public", []),
        (SECURED, []),
        (f"{SECURED}; create policy open on jobs_outbox for select using (true)", ["note"]),
        (f"{SECURED}; create policy open on jobs_outbox to anon using (true)", ["bad"]),
    ],
)
def test_level_follows_what_the_role_can_do(app, admin, pg_url, grants, levels):
    with closing(SqlalchemyShop(app, pg_url)):
        admin.execute(grants)
        found = findings(app)
        assert [finding.level for finding in found] == levels

        for finding in found:
            follow_advice(admin, finding)
        assert findings(app) == []


@pytest.mark.slow
@pytest.mark.parametrize("schema", ["relet", "public"])
def test_store_is_closed_to_public_roles_and_a_later_grant_is_critical(admin, pg_url, schema):
    admin.execute(f"create schema if not exists {schema}; grant usage on schema {schema} to anon")
    admin.execute(f"alter default privileges in schema {schema} grant all on tables to anon")
    admin.execute("create table public.product (name text); grant select on public.product to anon")
    migrate(url := f"{pg_url}?schema={schema}")
    with App(url) as app:
        admin.execute(f"select {schema}.ensure_partitions(5)")
        assert findings(app) == []
        admin.execute(f"grant insert on {schema}.job to anon")
        (finding,) = findings(app)
        assert finding.level == "bad"

        follow_advice(admin, finding)
        admin.execute(f"select {schema}.ensure_partitions(9)")
        assert findings(app) == []
    admin.execute("set role anon; select from public.product")


def test_unreachable_database_is_only_a_note(app, pg_url):
    with PostgresProxy(pg_url) as proxy, closing(SqlalchemyShop(app, proxy.url)):
        proxy.refuse()
        (finding,) = findings(app)

    assert (finding.level, finding.found[:11]) == ("note", "not checked")
