"""Alembic and Flask-Migrate leave Relet's tables alone, and still manage the application's."""

# ruff: noqa: F811  pytest passes the imported fixtures as arguments

from __future__ import annotations

import re
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.operations import Operations
from alembic.runtime.environment import EnvironmentContext
from alembic.runtime.migration import MigrationContext
from alembic.script import ScriptDirectory
from sqlalchemy import Column, Integer, MetaData, Table, create_engine, event

from relet import App
from relet.contrib.alembic import include_name
from relet.errors import UsageError
from relet.operations.doctor.engine import ALEMBIC_CHECK
from relet.operations.doctor.examine import has_fixable_warning
from relet.operations.doctor.findings import warning
from relet.store.db.tables import newest, table_names
from relet.store.postgres.open import migrate_postgres
from tests.cli.conftest import Cli, cli  # noqa: F401  fixture
from tests.contrib.programs import Folder
from tests.docs.pages import ROOT, blocks_of
from tests.support.shared_database import SharedDatabase, database  # noqa: F401  fixture

postgres_only = pytest.mark.parametrize("database", ["postgres"], indirect=True)
sqlite_only = pytest.mark.parametrize("database", ["sqlite"], indirect=True)
EXAMPLES = {block.file: block.text for block in blocks_of(ROOT / "docs/how-to/web-apps.md") if block.file}
EXAMPLES["migrations_env.py"] = """
from alembic import context
from shop import Base, engine

from relet.contrib.alembic import include_name

with engine.connect() as connection:
    context.configure(connection=connection, target_metadata=Base.metadata, include_name=include_name)
    with context.begin_transaction():
        context.run_migrations()
"""


def models(*tables: str) -> MetaData:
    metadata = MetaData()
    for name in tables:
        Table(name, metadata, Column("id", Integer))
    return metadata


def changes(
    database: SharedDatabase, metadata: MetaData, search_path: str = "", **options: Any
) -> set[tuple[str, str]]:
    """Return the tables that autogenerate would add or remove, when it is configured as in `env.py`."""
    options = {"include_schemas": not database.is_sqlite, **options}
    with database.engine.connect() as connection, EnvironmentContext(Config(), ScriptDirectory(ROOT)) as environment:
        if search_path:
            connection.exec_driver_sql(f"set search_path = {search_path}")
            connection.dialect.default_schema_name = search_path.partition(",")[0]
        environment.configure(connection=connection, target_metadata=metadata, **options)
        differences = compare_metadata(environment.get_context(), metadata)
    return {(kind, item.name) for kind, item, *_ in differences if kind != "remove_index"}


def write_examples(database: SharedDatabase, folder: Path) -> Folder:
    for name, text in EXAMPLES.items():
        (folder / name).write_text(text)
    if not database.is_sqlite:
        database.execute(f'alter database "{database.engine.url.database}" set search_path = public, relet')
    return Folder(folder, DATABASE_URL=database.url)


def generated_operations(folder: Path) -> list[tuple[str, str]]:
    (script,) = (folder / "migrations/versions").glob("*.py")
    return re.findall(r"op\.(\w+)\('(\w+)'", script.read_text().partition("def downgrade")[0])


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning", "ignore:autogenerate skipping")
def test_without_the_plugin_only_the_include_name_filter_keeps_relets_tables(database: SharedDatabase) -> None:
    without_plugin = {"autogenerate_plugins": ["alembic.autogenerate.*", "~alembic.autogenerate.relet"]}
    assert len(changes(database, models(), **without_plugin)) == len(database.store_tables())
    assert changes(database, models(), include_name=include_name, **without_plugin) == set()


def test_list_of_relet_table_names_matches_the_tables_in_a_migrated_database(database: SharedDatabase) -> None:
    without_partitions = {name for name in database.store_tables() if not re.search(r"_\d{8}$", name)}
    assert table_names(database.engine_name) == without_partitions


@pytest.mark.slow
def test_migrating_with_the_include_name_filter_does_not_delete_any_jobs(
    database: SharedDatabase, tmp_path: Path
) -> None:
    database.enqueue(3)
    folder = write_examples(database, tmp_path)
    folder.python(
        "-c",
        "import shutil; from alembic.config import main; main(['init', 'migrations']);"
        "shutil.copy('migrations_env.py', 'migrations/env.py');"
        "main(['revision', '--autogenerate']); main(['upgrade', 'head'])",
    )
    assert generated_operations(tmp_path) == [("create_table", "orders")]
    assert database.execute("select * from orders") == []
    assert database.count_jobs() == 3


@pytest.mark.slow
def test_migrating_with_flask_migrate_does_not_delete_any_jobs(database: SharedDatabase, tmp_path: Path) -> None:
    database.enqueue(3)
    folder = write_examples(database, tmp_path)
    folder.python(
        "-c",
        "import flask, flask_sqlalchemy, flask_migrate as db, os, shop;"
        "api = flask.Flask('api', instance_path=os.getcwd()); api.config['SQLALCHEMY_DATABASE_URI'] = shop.engine.url;"
        "db.Migrate(api, flask_sqlalchemy.SQLAlchemy(api, metadata=shop.Base.metadata)); api.app_context().push();"
        "db.init(); db.migrate(); db.upgrade()",
    )
    assert generated_operations(tmp_path) == [("create_table", "orders")]
    assert database.execute("select * from orders") == []
    assert database.count_jobs() == 3


@pytest.mark.slow
def test_alembic_still_manages_application_tables_whose_names_resemble_relet_tables(database: SharedDatabase) -> None:
    names = ("relet_notes", "job", "job_20260301")
    assert changes(database, models(*names)) == {("add_table", name) for name in names}
    models(*names).create_all(database.engine)
    assert changes(database, models(*names)) == set()
    assert changes(database, models()) == {("remove_table", name) for name in names}


@pytest.mark.slow
@postgres_only
@pytest.mark.parametrize("include_schemas", [False, True])
@pytest.mark.parametrize("search_path", ["public,relet", "relet,public"])
def test_alembic_ignores_relet_tables_when_their_schema_is_on_the_search_path(
    database: SharedDatabase, search_path: str, include_schemas: bool
) -> None:
    assert any(re.fullmatch(r"job_\d{8}", name) for name in database.store_tables())
    database.execute("create table public.obsolete (id integer)")
    found = changes(database, models(), search_path, include_schemas=include_schemas)
    assert found == {("remove_table", "obsolete")}


@pytest.mark.slow
@postgres_only
def test_alembic_still_manages_an_application_table_with_the_same_name_as_a_relet_table(
    database: SharedDatabase,
) -> None:
    database.execute("create table public.job (id integer)")
    found = changes(database, models("queue"), "public,relet")
    assert found == {("remove_table", "job"), ("add_table", "queue")}


@pytest.mark.slow
@postgres_only
@pytest.mark.parametrize("schema", ["billing_jobs", "public"])
def test_alembic_ignores_relet_tables_in_a_custom_schema(database: SharedDatabase, schema: str) -> None:
    migrate_postgres(f"{database.url}?schema={schema}")
    database.execute(f"create table {schema}.obsolete (id integer)")
    assert changes(database, models()) == {("remove_table", "obsolete")}


def test_alembic_ignores_tables_that_a_newer_relet_version_created(database: SharedDatabase) -> None:
    database.execute(
        f"create table {database.prefix}future (id integer)",
        f"insert into {database.prefix}schema_version values ({newest(database.engine_name) + 1}, 1, 0)",
        "create table relet_notes (id integer)",
        "create table obsolete (id integer)",
    )
    assert changes(database, models("relet_notes")) == {("remove_table", "obsolete")}


@pytest.mark.slow
@postgres_only
def test_alembic_ignores_relet_tables_even_if_the_database_role_may_not_read_them(database: SharedDatabase) -> None:
    database.execute("create table relet.future (id integer)", "create table obsolete (id integer)")
    # pg_monitor is a built-in role without privileges on tables.
    event.listen(database.engine, "begin", lambda connection: connection.exec_driver_sql("set role pg_monitor"))
    assert changes(database, models()) == {("remove_table", "obsolete")}
    # Alembic visits schemas in hash order, and fails only if the store's comes first. So check the schema directly too.
    with database.engine.connect() as connection:
        included = [name for name in ("public", "relet") if include_name(name, "schema", {}, connection=connection)]
    assert included == ["public"]

    database.execute("reset role", "grant usage on schema relet to pg_monitor")
    assert changes(database, models()) == {("remove_table", "obsolete")}


@pytest.mark.slow
def test_relet_table_filter_can_be_combined_with_the_applications_own_alembic_filters(database: SharedDatabase) -> None:
    database.execute(*(f"create table {name} (id integer)" for name in ("legacy_orders", "reports", "obsolete")))
    found = changes(
        database,
        models(),
        include_name=lambda name, *_: name != "legacy_orders",
        include_object=lambda _, name, *rest: name != "reports",
    )
    assert found == {("remove_table", "obsolete")}


@pytest.mark.slow
def test_alembic_name_filter_needs_a_connection_argument_when_used_outside_env_py(database: SharedDatabase) -> None:
    with database.engine.connect() as connection:

        def compare(name_filter: Any) -> list[Any]:
            options = {"include_name": name_filter, "include_schemas": not database.is_sqlite}
            return compare_metadata(MigrationContext.configure(connection, opts=options), models())

        assert compare(partial(include_name, connection=connection)) == []
        with pytest.raises(UsageError, match="connection=connection"):
            compare(include_name)


@sqlite_only
def test_rebuilding_a_table_with_alembic_leaves_relet_views_and_triggers_intact(
    database: SharedDatabase,
) -> None:
    database.execute("create table orders (id integer, cents integer)", "insert into orders values (1, 5)")
    definitions = "select type, name, sql from sqlite_master where tbl_name glob 'relet_*' order by name"
    with App(database.url) as app:
        # An active webhook adds triggers. No worker runs, so nothing is sent.
        app.webhooks.add("https://hooks.invalid/", ["job.dead"])
        app.enqueue_by_name("shop.charge", {})
        before = database.execute(definitions)
        with database.engine.begin() as connection:
            operations = Operations(MigrationContext.configure(connection))
            with operations.batch_alter_table("orders", recreate="always") as batch:
                batch.alter_column("cents", new_column_name="amount")
            operations.rename_table("orders", "purchases")
        app.enqueue_by_name("shop.charge", {})
    assert database.execute("select id, amount from purchases") == [(1, 5)]
    assert database.execute(definitions) == before
    assert database.execute("select count(*) from relet_v_jobs") == [(2,)]


def test_doctor_warns_but_does_not_fail_when_an_old_alembic_manages_the_same_database(
    database: SharedDatabase, cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def doctor() -> tuple[int, list[Any]]:
        ran = cli("doctor", "--json", "--url", database.url)
        return ran.status, [finding for finding in ran.json["findings"] if finding["check"] == "alembic"]

    assert doctor() == (0, [])
    database.execute("create table alembic_version (version_num text)")
    assert doctor() == (0, [])
    (tmp_path / "old/alembic-1.17.0.dist-info").mkdir(parents=True)
    (tmp_path / "old/alembic-1.17.0.dist-info/METADATA").write_text("Name: alembic\nVersion: 1.17.0\n")
    monkeypatch.syspath_prepend(tmp_path / "old")
    status, (finding,) = doctor()
    assert (status, finding["level"]) == (0, "warning")
    assert "relet.contrib.alembic" in finding["next"]


def test_doctor_in_strict_mode_fails_on_any_warning_except_the_one_about_alembic() -> None:
    alembic = warning(ALEMBIC_CHECK, "found", "next")
    assert not has_fixable_warning([alembic])
    assert has_fixable_warning([alembic, warning("clock", "found", "next")])


def test_alembic_still_sees_application_tables_after_a_newer_relet_migrates_the_database(
    database: SharedDatabase,
) -> None:
    """The table is in Relet's schema or has Relet's prefix."""
    database.execute(
        f"insert into {database.prefix}schema_version values ({newest(database.engine_name) + 1}, 1, 0)",
        f"create table {database.prefix}notes (id integer)",
    )
    schema, _, name = f"{database.prefix}notes".rpartition(".")
    notes = MetaData(schema or None)
    Table(name, notes, Column("id", Integer))
    assert changes(database, [models("orders"), notes]) == {("add_table", "orders")}


def test_alembic_filter_hides_nothing_in_a_database_without_relet() -> None:
    engine = create_engine("sqlite://")
    with engine.connect() as connection:
        assert include_name("relet_notes", "table", {}, connection=connection)
    engine.dispose()
