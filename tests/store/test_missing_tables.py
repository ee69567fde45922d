"""A store with dropped tables reports the damage, is not recreated, and can be recovered as the guide describes."""

# ruff: noqa: F811  pytest passes the imported fixtures as arguments

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import asyncpg
import pytest
from sqlalchemy.orm import Session

from relet import App
from relet.errors import SchemaMismatch, TablesMissing
from relet.store.backup import backup
from relet.store.db.tables import Inventory, checked_version, table_names
from relet.store.open import open_store
from relet.store.schema import bring_up_to_date
from tests.cli.conftest import Cli, cli  # noqa: F401  fixture
from tests.docs.pages import ROOT, blocks_of
from tests.support.commands import run_command
from tests.support.postgres import find_binaries
from tests.support.shared_database import SharedDatabase, database  # noqa: F401  fixture
from tests.support.waiting import until

GUIDE = list(blocks_of(ROOT / "docs/how-to/missing-tables.md"))
postgres_only = pytest.mark.parametrize("database", ["postgres"], indirect=True)


def assert_explains(message: str) -> None:
    for words in ("Alembic", "is lost unless you have a backup", "restore a backup", "start again with an empty store"):
        assert words in message


def declare_charge(app: App):
    @app.task(name="shop.charge")
    def charge() -> None: ...

    return charge


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "summary"),
    [
        ("all", "all of Relet's tables are missing"),
        ("all but the version table", r"adapter_value, \w+, \w+ and \d+ more are missing"),
        ("token", "token is missing"),
        ("schema_version", "schema_version is missing"),
        ("version rows", "schema_version is empty"),
    ],
)
def test_store_with_missing_tables_raises_an_error_instead_of_recreating_them(
    database: SharedDatabase, damage: str, summary: str
) -> None:
    if damage == "all":
        database.drop(*database.store_tables())
    elif damage == "all but the version table":
        database.drop(*database.store_tables() - {"schema_version"})
    elif damage == "version rows":
        database.execute(f"delete from {database.prefix}schema_version")
    else:
        database.drop(damage)
    remaining = database.store_tables()

    with pytest.raises(TablesMissing, match=summary) as raised:
        database.enqueue()
    assert_explains(str(raised.value))
    with pytest.raises(TablesMissing, match=summary):
        bring_up_to_date(database.url)
    assert database.store_tables() == remaining


@pytest.mark.slow
def test_cli_commands_explain_that_the_database_has_lost_tables(database: SharedDatabase, cli: Cli) -> None:
    database.drop(*database.store_tables())
    for command in ("status", "jobs ls", "migrate", "migrate status", "migrate plan", "backup copies"):
        ran = cli(*command.split(), "--url", database.url)
        assert ran.status == 4, command
        assert "has lost tables" in ran.err
        assert "relet migrate plan" not in ran.err
        assert_explains(ran.err)

    ran = cli("doctor", "--json", "--url", database.url)
    finding = ran.json["findings"][-1]
    assert (ran.status, finding["check"], finding["level"]) == (6, "schema", "bad")
    assert "has lost tables" in finding["found"]
    assert_explains(finding["next"])
    assert database.store_tables() == set()


@pytest.mark.slow
@pytest.mark.parametrize("everything", [False, True])
def test_enqueue_raises_a_helpful_error_when_tables_are_dropped_while_the_app_is_running(
    database: SharedDatabase, everything: bool
) -> None:
    with App(database.url) as app:
        charge = declare_charge(app)
        charge.enqueue()
        if everything:
            database.drop_everything()
        else:
            database.drop("ready")
        with pytest.raises(TablesMissing, match="has lost tables") as raised:
            charge.enqueue()
    assert_explains(str(raised.value))


def test_schema_check_detects_a_table_that_was_dropped_after_the_store_was_opened(database: SharedDatabase) -> None:
    store = open_store(database.url)
    database.drop("token")
    with pytest.raises(TablesMissing, match="token is missing"):
        store.insights.schema()
    store.close()


@pytest.mark.parametrize("table", ["job", "ready"])
def test_enqueue_in_the_callers_transaction_explains_missing_tables(database: SharedDatabase, table: str) -> None:
    database.execute("create table orders (id integer)")
    database.drop(table)
    with closing(App(database.url)) as app, Session(database.engine) as session, session.begin():
        session.connection().exec_driver_sql("insert into orders values (1)")
        with pytest.raises(TablesMissing, match=table) as raised:
            declare_charge(app).options(tx=session).enqueue()
    assert_explains(str(raised.value))
    assert database.execute("select id from orders") == [(1,)]


@pytest.mark.slow
@postgres_only
def test_async_enqueue_explains_missing_tables_without_showing_the_password(database: SharedDatabase) -> None:
    async def enqueue(app: App) -> None:
        connection = await asyncpg.connect(database.url)
        try:
            async with connection.transaction():
                await declare_charge(app).options(tx=connection).aenqueue()
        finally:
            await connection.close()

    database.drop("ready")
    with closing(App(f"{database.url}?sslpassword=s3cret")) as app, pytest.raises(TablesMissing) as raised:
        asyncio.run(enqueue(app))
    assert "s3cret" not in str(raised.value)


@pytest.mark.slow
def test_running_worker_logs_missing_tables_and_does_not_recreate_them(
    database: SharedDatabase, caplog: pytest.LogCaptureFixture
) -> None:
    def refusals_to_reopen() -> list[str]:
        return [message for message in caplog.messages if "all of Relet's tables are missing" in message]

    with App(database.url) as app:
        charge = declare_charge(app)
        with app.worker(poll=0.05):
            charge.enqueue().result(30)
            database.drop(*database.store_tables())
            assert_explains(until(refusals_to_reopen)[0])
    assert database.store_tables() == set()


def test_missing_application_table_is_not_reported_as_store_damage(database: SharedDatabase) -> None:
    with App(database.url) as app, pytest.raises(Exception, match="relet_notes") as raised, app.transaction() as db:
        db.execute("select * from relet_notes")
    assert not isinstance(raised.value, TablesMissing)


@pytest.mark.slow
def test_store_is_created_beside_application_tables_with_similar_names(database: SharedDatabase) -> None:
    database.drop_everything()
    database.execute("create table relet_notes (id integer)", "create table job (id integer)")
    bring_up_to_date(database.url)
    assert database.count_jobs() == 0


def test_missing_table_error_advises_upgrading_relet_if_the_schema_is_newer(database: SharedDatabase) -> None:
    database.drop("token")
    database.execute(f"insert into {database.prefix}schema_version values (999, 999, 0)")
    with pytest.raises(SchemaMismatch, match="Install the newer Relet"):
        database.enqueue()


def test_tables_are_not_reported_missing_during_a_concurrent_migration() -> None:
    old_tables_new_version = Inventory(2, 1, table_names("postgres", 1), True)
    complete = Inventory(2, 1, table_names("postgres", 2), True)
    assert checked_version("postgres", "postgresql:///shop", iter([old_tables_new_version, complete]).__next__) == (
        2,
        1,
    )


def follow_the_guide(database: SharedDatabase, folder: Path, backup_file: Path | None = None) -> None:
    if database.is_sqlite:
        script = next(block.text for block in GUIDE if block.file == "reset_store.py")
        script = script.replace("KEEP = []", "KEEP = ['relet_notes']")
        files = [folder / "shop.db", *([backup_file] if backup_file else [])]
        subprocess.run([sys.executable, "-c", script, *files], input=b"y\n", check=True)
    else:
        database.execute(re.findall("'(alter schema .+?)'", (ROOT / "docs/how-to/backups.md").read_text())[0])
        if backup_file:
            subprocess.run(["pg_restore", "--single-transaction", "--dbname", database.url, backup_file], check=True)
    bring_up_to_date(database.url)


@pytest.mark.slow
def test_following_the_recovery_guide_without_a_backup_gives_a_working_empty_store(
    database: SharedDatabase, tmp_path: Path
) -> None:
    database.enqueue(3)
    database.execute("create table relet_notes (id integer)", "insert into relet_notes values (1)")
    database.drop("job", "schema_version")
    follow_the_guide(database, tmp_path)
    database.enqueue()
    assert database.count_jobs() == 1
    assert database.execute("select id from relet_notes") == [(1,)]


@pytest.mark.slow
def test_following_the_recovery_guide_restores_jobs_from_a_backup_and_keeps_newer_application_data(
    database: SharedDatabase, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not database.is_sqlite:  # pg_dump must be as new as the server.
        monkeypatch.setenv("PATH", str(find_binaries()), prepend=os.pathsep)
    database.enqueue(3)
    database.execute("create table relet_notes (id integer)")
    backup(database.url, tmp_path / "backup")
    database.execute("insert into relet_notes values (1)")
    database.drop(*database.store_tables() - {"notes"})
    follow_the_guide(database, tmp_path, tmp_path / "backup")
    assert run_command("adopt", "--url", database.url) == 0
    with App(database.url) as app:
        charge = declare_charge(app)
        with app.worker():
            charge.enqueue().result(30)
            until(lambda: [job.state for job in app.jobs.list()] == ["succeeded"] * 4)
    assert database.execute("select id from relet_notes") == [(1,)]
