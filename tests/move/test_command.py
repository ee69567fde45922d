"""`relet move` as a user sees it, and the warnings about stores that no worker reads."""

from contextlib import closing, redirect_stderr
from datetime import datetime
from io import StringIO
from pathlib import Path

import pytest

from relet import App
from relet.errors import ReletWarning
from tests.cli.conftest import Cli
from tests.move.conftest import POSTGRES, NewStore, enqueue, move, move_until, with_jobs
from tests.move.office import dump, run_sql
from tests.support.commands import Exit
from tests.support.receiver import Receiver

NEW = "sqlite:///new.db"


@pytest.fixture
def source(new_store: NewStore) -> str:
    url = with_jobs(new_store("sqlite"))
    run_sql(url, "create table orders (id integer primary key)")
    return url


def test_dry_run_of_a_move_shows_the_plan_and_changes_nothing(cli: Cli, source: str):
    plan = cli("move", source, NEW, "--dry-run", "--json").json
    assert (plan["jobs"]["ready"], plan["jobs"]["finished"], plan["application_tables"]) == (1, 1, ["orders"])
    assert "requires confirmation" in cli("move", source, NEW, "--no-input").err
    assert not Path("new.db").exists()
    with_jobs(source)


@pytest.mark.slow
def test_move_copies_relet_tables_but_not_application_tables(cli: Cli, source: str):
    target = "sqlite:///ann's relet.db"
    moved = cli("move", source, target, "--yes")
    assert (moved.status, "orders" in moved.out, "the new store is open" in moved.err) == (Exit.OK, True, True)
    assert dump(target) == dump(source)
    assert not run_sql(target, "select 1 from sqlite_master where name = 'orders' or name like 'relet%move%'")
    run_sql(source, "insert into orders values (1)")
    run_sql(source, "alter table orders rename to purchases")
    assert "ann's relet.db replaces it" in cli("status", "--url", source).err


@pytest.mark.slow
def test_move_replaces_the_alert_channels_of_the_target_database_and_says_so_in_its_plan(
    cli: Cli, source: str, new_store: NewStore, monkeypatch: pytest.MonkeyPatch
):
    target = new_store("sqlite")
    monkeypatch.setenv("RELET_WEBHOOK_ALLOW", "127.0.0.1")
    with Receiver() as receiver:
        for url, name in ((source, "kept"), (target, "lost")):
            assert cli("alerts", "add", "slack", receiver.url, "--name", name, "--url", url).status == Exit.OK
    plan = cli("move", source, target, "--yes", "--json").json
    assert plan["settings"] == plan["replaced"] == {"alert channels": 1}
    assert run_sql(target, "select name from relet.alert_channel") == [("kept",)]


@pytest.mark.slow
def test_rolling_back_a_move_reopens_the_source_database_except_in_a_dry_run(cli: Cli, source: str):
    move_until("copying", source, NEW)
    assert cli("move", source, NEW, "--rollback", "--dry-run").status == Exit.OK
    assert cli("jobs", "ls", "--url", source).status == Exit.UNREACHABLE
    assert cli("move", source, NEW, "--rollback").status == Exit.OK
    assert cli("jobs", "ls", "--url", source).status == Exit.OK


def test_move_with_an_invalid_source_or_target_is_refused_and_leaves_both_databases_open(
    cli: Cli, source: str, new_store: NewStore
):
    used, newer, older = with_jobs(new_store("sqlite")), new_store("sqlite"), new_store("sqlite")
    run_sql(newer, "insert into relet.schema_version values (9999, 9, 0)")
    run_sql(older, "delete from relet.schema_version where version > 21")
    for arguments, cause in (
        ((source, source), "same store"),
        ((source, "new.db"), "sqlite:///jobs.db"),
        ((source, "sqlite:///:memory:"), "in-memory"),
        ((source, "sqlite:///missing/new.db"), "does not exist"),
        (("sqlite:///missing.db", NEW), "no store"),
        ((source, used), "already has jobs"),
        ((newer, NEW), "newer Relet"),
        ((older, NEW), "relet migrate"),
        ((source, NEW, "--rollback"), "No move"),
    ):
        refused = cli("move", *arguments, "--yes")
        assert (refused.status != Exit.OK, cause in refused.err) == (True, True), refused.err
    with_jobs(source)
    with_jobs(used)


@pytest.mark.slow
def test_move_neither_prints_nor_stores_the_secrets_in_a_database_url(cli: Cli, source: str, new_store: NewStore):
    url = new_store("postgres")
    moved = cli("move", source, f"{url}{'&' if '?' in url else '?'}sslpassword=hunter2", "--yes")
    stored = run_sql(source, "select sql from sqlite_master union all select record from relet.store_move")
    assert moved.status == Exit.OK
    assert "hunter2" not in f"{moved}{stored}"


@pytest.mark.slow
def test_dry_run_of_a_move_fails_if_the_database_role_does_not_own_the_tables(cli: Cli, new_store: NewStore):
    url = new_store("postgres")
    refused = cli("move", f"{url}{'&' if '?' in url else '?'}options=-crole%3Dpg_read_all_data", NEW, "--dry-run")
    assert (refused.status, "does not own" in refused.err) == (Exit.REFUSED, True), refused.err


@pytest.mark.parametrize("content", ["", "[relet-cluster]"])
def test_creating_a_sqlite_database_next_to_a_cluster_config_file_gives_a_warning(tmp_path: Path, content: str):
    (tmp_path / "cluster.toml").write_text(content)
    with closing(App(f"sqlite:///{tmp_path}/jobs.db")) as app, pytest.warns(ReletWarning, match="sets up a cluster"):
        enqueue(app)


def problems(cli: Cli, url: str, kind: str) -> list[tuple[str, datetime]]:
    """Return the problems of one kind that `status` reports, and check that `doctor` reports the same."""
    found = [problem for problem in cli("status", "--url", url, "--json").json["problems"] if problem["kind"] == kind]
    findings = cli("doctor", "--url", url, "--json").json["findings"]
    checked = [(one["found"], one["since"]) for one in findings if one["check"] == kind.replace("_", " ")]
    assert checked == [(problem["what"], problem["since"]) for problem in found]
    return [(what, datetime.fromisoformat(since)) for what, since in checked]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", POSTGRES])
def test_unfinished_jobs_left_in_an_old_database_are_reported_as_a_problem(
    cli: Cli, source: str, new_store: NewStore, engine: str
):
    target = new_store(engine)
    assert cli("backup", ".", "--url", source).status == Exit.OK
    Path("notes.db").write_text("This is not a database.")
    run_sql("sqlite:///shop.sqlite3", "create table orders (id)")
    ((found, abandoned_at),) = problems(cli, target, "old_store")
    assert "store0.db has 1 unfinished job" in found
    move_until("opened", source, target)
    ((_, move_started_at),) = problems(cli, target, "move_unfinished")
    (job,) = cli("jobs", "ls", "--state", "ready", "--url", target, "--json").json["jobs"]
    assert datetime.fromisoformat(job["created_at"]) <= abandoned_at < move_started_at
    move(source, target)
    assert problems(cli, target, "old_store") == problems(cli, target, "move_unfinished") == []


@pytest.mark.slow
@pytest.mark.parametrize("stage", ["copying", "opened"])
def test_interrupted_database_move_resumes_without_asking_for_confirmation(cli: Cli, source: str, stage: str):
    move_until(stage, source, NEW)
    before = dump(NEW)
    assert "started earlier; nothing was changed" in cli("move", source, NEW, "--dry-run").err
    assert dump(NEW) == before
    assert cli("move", source, NEW, "--no-input").status == Exit.OK
    assert sorted(job["state"] for job in cli("jobs", "ls", "--url", NEW, "--json").json["jobs"]) == [
        "cancelled",
        "ready",
    ]


def test_move_warns_about_application_tables_only_if_there_are_any(cli: Cli, source: str):
    assert "tables stay behind" in cli("move", source, NEW, "--dry-run").err
    run_sql(source, "drop table orders")
    ran = cli("move", source, NEW, "--dry-run")
    assert ("1 unfinished job " in ran.err, "tables stay behind" in ran.err) == (True, False)


@pytest.mark.slow
def test_database_move_can_be_aborted_even_if_the_new_database_is_damaged(cli: Cli, source: str):
    move_until("copying", source, NEW)
    Path("new.db").write_text("This is not a database." * 100)
    ran = cli("move", source, NEW, "--rollback")
    assert (ran.status, "the target keeps its incomplete copy" in ran.err) == (Exit.OK, True), ran.err
    with_jobs(source)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("milestone", "advice", "rollback_status"),
    [("old store is closed", "add --rollback", Exit.OK), ("new store is open", "cannot be rolled back", Exit.REFUSED)],
)
def test_interrupted_database_move_suggests_a_rollback_unless_it_is_too_late(
    cli: Cli, source: str, milestone: str, advice: str, rollback_status: Exit
):
    class InterruptingTerminal(StringIO):
        def write(self, text: str) -> int:
            if milestone in text:
                raise KeyboardInterrupt
            return super().write(text)

    with redirect_stderr(InterruptingTerminal()) as terminal:
        assert cli("move", source, NEW, "--yes").status == Exit.FORCED
    assert advice in " ".join(terminal.getvalue().split())
    assert cli("move", source, NEW, "--rollback").status == rollback_status
