"""`relet migrate` shows the schema status, and plans and applies migrations, on SQLite and PostgreSQL."""

from __future__ import annotations

from pathlib import Path

import pytest

from relet.store.db import tables
from tests.cli.conftest import Cli
from tests.support.old_schema import migrate_to


def test_migrate_plan_lists_the_pending_migrations_without_applying_them(cli: Cli, tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/new.db"
    found = cli("migrate", "plan", "--url", url, "--json").json
    assert [step["name"] for step in found["steps"]][:1] == ["foundation"]
    assert (found["version"], found["usable"]) == (0, False)
    assert not (tmp_path / "new.db").exists()
    assert cli("migrate", "status", "--url", url).status == 6


@pytest.mark.slow
def test_apply_migrates_the_schema_and_a_second_run_changes_nothing(cli: Cli, tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/new.db"
    first = cli("migrate", "--url", url, "--json")
    assert first.status == 0
    assert first.json["applied"] >= 1
    assert first.json["usable"] is True
    assert cli("migrate", "apply", "--url", url, "--json").json["applied"] == 0
    assert cli("migrate", "status", "--url", url).status == 0


@pytest.mark.slow
def test_apply_prints_one_line_for_an_empty_database(cli: Cli, tmp_path: Path) -> None:
    done = cli("migrate", "--url", f"sqlite:///{tmp_path}/new.db")
    (line,) = (done.out + done.err).splitlines()
    assert line.endswith("Relet's tables were created")


@pytest.mark.slow
def test_apply_names_each_step_of_an_upgrade(cli: Cli, tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/old.db"
    last = tables.steps("sqlite")[-1]
    migrate_to(url, last.version - 1)
    done = cli("migrate", "--url", url)
    assert (done.out + done.err).splitlines() == [
        f"step {last.version}: {last.name}: done",
        f"sqlite: the schema is at version {last.version}; 1 step applied",
    ]


def test_quiet_flag_suppresses_all_output(cli: Cli, tmp_path: Path) -> None:
    """Scripts that print their own output rely on this."""
    done = cli("migrate", "--quiet", "--url", f"sqlite:///{tmp_path}/new.db")
    assert (done.status, done.out, done.err) == (0, "", "")


@pytest.mark.slow
def test_commands_refuse_to_use_a_postgres_database_until_it_is_migrated(cli: Cli, pg_url: str) -> None:
    refused = cli("jobs", "ls", "--url", pg_url)
    assert refused.status == 4
    assert "relet migrate" in refused.err
    assert cli("migrate", "plan", "--url", pg_url, "--json").json["version"] == 0
    created = cli("migrate", "--url", pg_url)
    assert (created.status, len((created.out + created.err).splitlines())) == (0, 1)
    assert cli("jobs", "ls", "--url", pg_url).status == 0
    assert cli("status", "--url", pg_url, "--json").json["problems"] == []
    findings = {one["check"]: one for one in cli("doctor", "--url", pg_url, "--json").json["findings"]}
    assert {one["level"] for one in findings.values()} <= {"ok", "note"} | (
        {"warning"} & {findings["durability"]["level"]}
    )
    assert findings["wake-ups"]["found"] == "LISTEN works"
    assert findings["engine"]["found"].startswith("postgresql")


@pytest.mark.slow
def test_commands_that_only_read_do_not_migrate(cli: Cli, tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/old.db"
    migrate_to(url, tables.newest("sqlite") - 1)
    Path("unmigrated_shop.py").write_text("from relet import App\napp = App()\n@app.task\ndef ship() -> None: ...\n")
    for command in ("status", "jobs ls", "flows check -A unmigrated_shop", "backup backups", "recover --dry-run"):
        refused = cli(*command.split(), "--url", url)
        assert (refused.status, "relet migrate" in refused.err) == (4, True)
    assert cli("migrate", "--url", url, "--json").json["applied"] == 1
