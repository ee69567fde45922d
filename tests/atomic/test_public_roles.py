"""Relet closes its tables to public roles. `relet doctor` reports what stays open, and its advice closes that."""

from contextlib import closing, suppress

import psycopg
import pytest

from relet import App
from tests.atomic.orms import SqlalchemyShop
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
    admin.execute("alter default privileges in schema public grant all on tables to anon")
    with closing(orm(app, pg_url)):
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
    admin.execute("alter default privileges in schema public grant all on tables to anon, outbox_relay")
    with closing(SqlalchemyShop(app, pg_url)) as shop:
        with shop.db.connect() as sql:
            sql.run("reset role" if is_owner else "set role outbox_relay")
            shop.new_relay().check(sql)
        assert [finding.level for finding in findings(app)] == ([] if is_owner else ["bad"])
        assert admin.execute("select has_table_privilege('anon', 'entry', 'insert')").fetchone() == (True,)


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
