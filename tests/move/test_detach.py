"""`relet detach` empties a copy and nothing else. With the setting `copy_name`, workers wait for it."""

import io
import sys
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import psycopg
import pytest

from relet import App
from relet.errors import SettingsError
from relet.operations.registry import BY_NAME
from relet.store.cluster.local import LocalCluster
from relet.store.db.tables import newest
from relet.store.move.detach import KEPT
from relet.store.move.protocol import open_database
from relet.store.postgres.open import migrate_postgres
from relet.store.schema import read_schema_state
from relet.testing import relet_test
from tests.atomic.orms import ORMS
from tests.cli.conftest import Cli, CommandResult, SampleStore
from tests.contrib.celery_adapter.deployment import deployed
from tests.contrib.programs import Folder
from tests.move.conftest import POSTGRES, NewStore, move_until
from tests.move.office import Office, dump, run_sql
from tests.support.commands import Exit
from tests.support.waiting import WAIT_SECONDS, until
from tests.upgrade.test_stores import STORES, read_dump, restore_sqlite

TASKS = """
from pathlib import Path
from relet import App

app = App()

@app.task(name="mail")
def mail() -> None:
    Path("mailed").touch()
"""


@pytest.fixture(params=["sqlite", POSTGRES])
def url(request: pytest.FixtureRequest, new_store: NewStore) -> str:
    """A store with one ready job."""
    url = new_store(request.param)
    add_job(url)
    return url


@pytest.fixture
def staging(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RELET_COPY_NAME", "staging")


def add_job(url: str) -> None:
    with App(url) as app:
        app.enqueue_by_name("mail", {})


def count_jobs(url: str) -> int:
    return run_sql(url, "select count(*) from relet.job")[0][0]


def address_of(url: str) -> str:
    return url.removeprefix("sqlite:///").rpartition("@")[2]


def detach(cli: Cli, url: str, *flags: str) -> CommandResult:
    return cli("detach", address_of(url), "--url", url, *(flags or ("--yes", "--json")))


def assert_refused(cli: Cli, url: str, reason: str, address: str = "") -> None:
    before = dump(url)
    for flag in ("--yes", "--dry-run"):
        ran = cli("detach", address or address_of(url), "--url", url, flag)
        assert ran.status == Exit.REFUSED
        assert reason in ran.err
    assert dump(url) == before


def row_counts(url: str) -> dict[str, int]:
    """Count the rows of each table that the database itself lists, except those that describe the server's clock."""
    conditions = {"done_last": "what <> 'timeline' and substr(what, 1, 6) <> 'steady'"}
    with closing(open_database(url)) as database, database.read() as tx:
        return {table: count for table in tx.table_names() if (count := tx.count(table, conditions.get(table, "true")))}


# ── What is deleted ──


@pytest.mark.parametrize("engine", ["sqlite", POSTGRES])
def test_encrypted_copy_with_every_feature_ends_up_like_a_new_store(
    cli: Cli, office: Office, new_store: NewStore, engine: str, monkeypatch: pytest.MonkeyPatch
):
    url = new_store(engine)
    office.begin(url)
    cli("tokens", "add", "partner", "--role", "viewer", "--url", url)
    cli("alerts", "add", "slack", office.receiver.url, "--no-test", "--url", url)
    run_sql(url, "insert into relet.done_last (what, at) values ('beat:production', 1)")
    monkeypatch.setenv("RELET_COPY_NAME", "staging")
    monkeypatch.setenv("RELET_KEYS", cli("keys", "new").out.strip())

    ran = detach(cli, url)

    assert ran.json["contents"].keys() >= {"jobs", "schedules", "webhooks", "alert channels", "tokens"}
    # A new table is emptied by default. If a migration gives it rows, or it must be kept, this asks for a decision.
    assert row_counts(url) == row_counts(new_store(engine)) | {"audit": 1}
    assert row_counts(url).keys() - {"audit"} <= {"schema_version", "counter", "origin"} == KEPT
    assert run_sql(url, "select act, subject, outcome from relet.audit") == [("store.detach", "copy-staging", "done")]
    office.receiver.received.clear()
    with office.app(url) as app, app.worker():
        assert app.tasks["invite"].enqueue("someone@example.com").created
        assert app.tasks["count"].enqueue(7).result("60s") == 7
        assert not app.webhooks.deliveries()
    assert not office.receiver.received


@pytest.mark.usefixtures("staging")
def test_repeat_spares_the_copys_own_jobs_even_beside_a_live_worker(cli: Cli, url: str):
    assert detach(cli, url).json["changed"]
    with closing(SampleStore(url).store):
        add_job(url)
        before = dump(url)

        ran = detach(cli, url)

    assert (ran.status, ran.json["changed"], ran.json["contents"]) == (Exit.OK, False, {})
    assert dump(url) == before


@pytest.mark.usefixtures("staging")
def test_preview_and_help_say_first_that_everything_is_deleted(cli: Cli, url: str):
    before = dump(url)

    preview = detach(cli, url, "--dry-run")
    unconfirmed = detach(cli, url, "--no-input")

    assert preview.err.startswith("this deletes everything in the store, including its history: jobs 1\n")
    assert (preview.status, unconfirmed.status) == (Exit.OK, Exit.USAGE)
    assert dump(url) == before
    assert cli("detach", "--help").out.split("\n\n")[1].startswith("Delete everything")


@pytest.mark.usefixtures("staging")
def test_worker_that_starts_during_the_prompt_stops_the_command(cli: Cli, url: str, monkeypatch: pytest.MonkeyPatch):
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

        def readline(self, _size: int = -1, /) -> str:
            SampleStore(url).store.close()
            return "empty\n"

    monkeypatch.setattr(sys, "stdin", Terminal())

    assert "Workers are running" in detach(cli, url, "--no-color").err
    assert count_jobs(url) == 1


@pytest.mark.usefixtures("staging")
def test_failure_of_the_last_statement_keeps_everything(cli: Cli, url: str):
    if url.startswith("sqlite"):
        run_sql(url, "create trigger fail before insert on relet.origin begin select raise(abort, 'full'); end")
    else:
        run_sql(url, "alter table relet.origin add check (name not in ('copy-staging'))")
    before = dump(url)

    assert detach(cli, url).status == Exit.UNREACHABLE
    assert dump(url) == before


@pytest.mark.slow
@pytest.mark.usefixtures("staging")
@pytest.mark.parametrize("file", STORES, ids=lambda file: file.name.removesuffix(".sql.gz").replace(".", "-"))
def test_backup_of_an_earlier_release_is_detached(cli: Cli, file: Path, tmp_path: Path, request: pytest.FixtureRequest):
    if ".sqlite." in file.name:
        url = f"sqlite:///{tmp_path}/shop.db"
        restore_sqlite(read_dump(file)[1], tmp_path / "shop.db")
    else:
        url = request.getfixturevalue("pg_url")
        with psycopg.connect(url, autocommit=True) as raw:
            raw.execute(read_dump(file)[1].encode())
    if read_schema_state(url).pending:
        assert "Run relet migrate" in detach(cli, url).err
        cli("migrate", "--url", url)

    assert detach(cli, url).json["changed"]

    assert read_schema_state(url).usable
    assert row_counts(url).keys() <= KEPT | {"done_last", "audit"}
    assert not detach(cli, url).json["changed"]


# ── Guards ──


def test_store_is_refused_without_the_setting(cli: Cli, url: str):
    assert_refused(cli, url, "RELET_COPY_NAME is not set")


@pytest.mark.usefixtures("staging")
def test_store_is_refused_at_another_address(cli: Cli, url: str):
    for address in (address_of(url) + "2", Path(address_of(url)).name):
        assert_refused(cli, url, f"The store is at {address_of(url)}, which is not", address)


@pytest.mark.usefixtures("staging")
def test_store_is_refused_while_a_worker_is_alive(cli: Cli, url: str):
    SampleStore(url).store.close()
    assert_refused(cli, url, "may be the original: worker-1")

    run_sql(url, "update relet.session set lease_until = 0")
    assert detach(cli, url).json["changed"]


@pytest.mark.usefixtures("staging")
@pytest.mark.parametrize("action", ["cascade", "no action"])
def test_store_is_refused_if_a_table_of_the_application_refers_to_it(cli: Cli, url: str, action: str):
    run_sql(url, f"create table invoice (job uuid references relet.job (id) on delete {action})")
    run_sql(url, "insert into invoice select id from relet.job")

    assert_refused(cli, url, "a foreign key to Relet's tables: invoice.")
    assert run_sql(url, "select count(*) from invoice") == [(1,)]


@pytest.mark.usefixtures("staging")
def test_store_is_refused_if_it_is_newer_or_part_of_a_move(cli: Cli, url: str, new_store: NewStore):
    version = newest("sqlite")
    run_sql(url, f"update relet.schema_version set version = version + 1 where version = {version}")
    assert_refused(cli, url, "Install the newer Relet")
    run_sql(url, f"update relet.schema_version set version = version - 1 where version > {version}")

    move_until("closed", url, new_store("sqlite"))
    assert_refused(cli, url, "part of a move")


@pytest.mark.slow
@pytest.mark.usefixtures("staging")
def test_store_is_refused_to_a_role_that_does_not_own_it(cli: Cli, new_store: NewStore):
    url = new_store("postgres")
    role = f"relet_test_{uuid4().hex[:12]}"
    run_sql(url, f"create role {role} login in role pg_read_all_data, pg_write_all_data")
    try:
        assert_refused(cli, url.replace("postgres@", f"{role}@"), "Use the role that runs relet migrate")
    finally:
        run_sql(url, f"drop role {role}")


@pytest.mark.usefixtures("staging")
def test_cluster_is_refused(cli: Cli):
    ran = cli("detach", "cluster.toml", "--url", "cluster:///cluster.toml", "--yes")
    assert (ran.status, "cluster init --from" in ran.err) == (Exit.REFUSED, True)


@pytest.mark.system
@pytest.mark.usefixtures("etcd")
def test_cluster_is_copied_by_detaching_its_backup(cli: Cli, tmp_path_factory: pytest.TempPathFactory):
    with LocalCluster(tmp_path_factory.mktemp("production")) as production:
        add_job(production.url(1))
        backup = Path(cli("backup", "backups", "--url", production.url(1), "--json").json["file"]).absolute()
    Path("tasks.py").write_text(TASKS)
    folder = Folder(Path.cwd(), RELET_COPY_NAME="staging")

    folder.python("-m", "relet", "detach", str(backup), "--url", f"sqlite:///{backup}", "--yes")

    with LocalCluster(tmp_path_factory.mktemp("staging"), source=backup) as copy:
        folder.variables["RELET_URL"] = copy.url(1)
        assert count_jobs(copy.url(1)) == 0
        folder.python("-m", "relet", "enqueue", "mail")
        folder.python("-m", "relet", "worker", "--burst")
    assert Path("mailed").exists()


@pytest.mark.system
@pytest.mark.usefixtures("etcd")
def test_backup_of_a_cluster_runs_nothing_until_it_is_adopted(cli: Cli, tmp_path_factory: pytest.TempPathFactory):
    with LocalCluster(tmp_path_factory.mktemp("production")) as production:
        add_job(production.url(1))
        backup = Path(cli("backup", "backups", "--url", production.url(1), "--json").json["file"]).absolute()
    Path("tasks.py").write_text(TASKS)

    with LocalCluster(tmp_path_factory.mktemp("restored"), source=backup) as restored:
        folder = Folder(Path.cwd(), RELET_URL=restored.url(1))
        folder.python("-m", "relet", "worker", "--burst", status=Exit.REFUSED)
        assert cli("adopt", "--url", restored.url(1)).status == Exit.OK
        folder.python("-m", "relet", "worker", "--burst")
    assert Path("mailed").exists()


def test_detach_is_no_operation_that_http_or_mcp_could_offer():
    assert not [name for name in BY_NAME if "detach" in name]


# ── The outbox ──


def add_outbox_rows(url: str, *names: str) -> None:
    for name in names:
        columns = "name, token, version, made_at, body"
        run_sql(url, f"insert into jobs_outbox ({columns}) values (:name, :name, 1, 1, 'job')", name=name)


def application_rows(url: str) -> list[list[object]]:
    return [run_sql(url, f"select * from {table} order by 1") for table in ("jobs_outbox", "jobs_receipt")]


def test_only_this_stores_rows_of_the_outbox_are_deleted(cli: Cli, url: str, monkeypatch: pytest.MonkeyPatch):
    with App(url) as app, closing(ORMS["sqlalchemy"](app, url)) as shop:
        with app.worker():
            shop.ship.enqueue(1).result("60s")
        add_outbox_rows(url, "", "other")
        run_sql(url, "insert into jobs_receipt values ('owner:other', 'other', '', 0, 0, 'another store')")
    run_sql(url, "create table relet.of_mine as select 'kept' as note")
    monkeypatch.setenv("RELET_COPY_NAME", "staging")

    detach(cli, url)

    assert run_sql(url, "select name from jobs_outbox") == [("other",)]
    assert run_sql(url, "select result from jobs_receipt where id = 'owner:other'") == [("another store",)]
    assert run_sql(url, "select * from relet.of_mine") == [("kept",)]
    with App(url) as app, closing(ORMS["sqlalchemy"](app, url)) as shop, app.worker():
        assert shop.ship.enqueue(2).result("60s") == 2


@pytest.mark.slow
@pytest.mark.parametrize("neighbour", ["the original", "another store"])
def test_outbox_stays_if_the_original_is_in_another_schema(
    cli: Cli, new_store: NewStore, neighbour: str, monkeypatch: pytest.MonkeyPatch
):
    original = new_store("postgres")
    add_job(original)
    with App(original) as app, closing(ORMS["sqlalchemy"](app, original)), app.worker():
        pass
    add_outbox_rows(original, "")
    copy = f"{original}?schema=staging"
    migrate_postgres(copy)
    run_sql(copy, 'update relet.origin set name = (select name from "relet".origin)')
    if neighbour == "another store":
        run_sql(original, "update relet.origin set name = 'another'")
    before = application_rows(original)
    monkeypatch.setenv("RELET_COPY_NAME", "staging")
    assert_refused(cli, copy, "?schema=staging, which is not", address_of(original))

    ran = detach(cli, copy)

    is_shared = neighbour == "the original"
    assert ran.json["outbox_shared_with"] == (["relet"] if is_shared else [])
    assert (application_rows(original) == before) == is_shared
    assert count_jobs(original) == 1


def test_worker_gives_the_sql_for_a_copied_outbox_in_another_database(
    cli: Cli, new_store: NewStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    url = new_store("sqlite")
    with App(url) as app, closing(ORMS["sqlalchemy"](app, f"sqlite:///{tmp_path}/shop.db")) as shop:
        with app.worker():
            pass
        shop.request(lambda: shop.ship.enqueue(1))
        monkeypatch.setenv("RELET_COPY_NAME", "staging")
        detach(cli, url)
        assert shop.count("jobs_outbox") == 1
        with pytest.raises(SettingsError, match="relet detach has not reached") as refused, app.worker():
            pass

        for statement in str(refused.value).rpartition("database: ")[2].split(";"):
            shop.sql(statement)

        with app.worker():
            assert shop.request(lambda: shop.ship.enqueue(2)).result("60s") == 2
        assert len(shop.jobs()) == 1


# ── The setting ──


@pytest.fixture
def folder(url: str, tmp_path: Path) -> Folder:
    (tmp_path / "tasks.py").write_text(TASKS)
    return Folder(tmp_path, RELET_URL=url, RELET_APP="tasks", RELET_COPY_NAME="staging")


@pytest.mark.slow
def test_workers_and_web_refuse_a_copy_until_it_is_detached(folder: Folder, url: str):
    def relet(*words: str, status: int = 0) -> str:
        return folder.python("-m", "relet", *words, status=status)

    before = dump(url)
    for command in (
        ["worker", "--burst"],
        ["run", "--once"],
        ["web", "--port", "0"],
        ["enqueue", "mail"],
        ["queues", "pause", "default"],
        ["jobs", "cancel", "--task", "mail", "--yes"],
        ["alerts", "test", "slack"],
        ["adopt"],
        ["move", url, "sqlite:///moved.db", "--yes"],
    ):
        assert "relet detach ADDRESS" in relet(*command, status=Exit.USAGE)
    for command in (["migrate"], ["jobs", "ls"], ["flows", "check"]):
        relet(*command)
    assert dump(url) == before

    relet("detach", address_of(url), "--yes")
    relet("worker", "--burst")
    assert not (folder.path / "mailed").exists()
    relet("enqueue", "mail")
    relet("worker", "--burst")
    assert (folder.path / "mailed").exists()


@pytest.mark.slow
def test_application_writes_only_to_its_detached_copy(folder: Folder, url: str):
    connect = f"psycopg.connect({url!r})" if url.startswith("postgres") else f"sqlite3.connect({address_of(url)!r})"
    begin = f"import psycopg, sqlite3; from tasks import mail; tx = {connect}; tx.execute('begin')"
    programs = (
        "from tasks import mail; mail.enqueue()",
        f"{begin}\ntry: mail.options(tx=tx).enqueue()\nfinally: tx.commit()",
    )
    for program in programs:
        assert "relet detach ADDRESS" in folder.python("-c", program, status=1)
    assert count_jobs(url) == 1

    folder.python("-m", "relet", "detach", address_of(url), "--yes")
    for program in programs:
        folder.python("-c", program)
    assert count_jobs(url) == 2


@pytest.mark.slow
def test_relet_up_names_the_command(folder: Folder, url: str):
    with folder.running("-m", "relet", "up"):
        until(lambda: "relet detach ADDRESS" in (folder.path / "0.log").read_text())
    assert not (folder.path / "mailed").exists()


@pytest.mark.slow
@pytest.mark.parametrize("has_loader", [False, True], ids=["relet worker", "celery worker"])
def test_worker_of_a_celery_application_refuses_a_copy(has_loader: bool, tmp_path: Path):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=has_loader) as shop:
        result = shop.tasks.add.delay(1, 2)
        with shop.worker(RELET_COPY_NAME="staging") as worker:
            assert worker.wait(WAIT_SECONDS) != 0
        assert "relet detach ADDRESS" in shop.log()
        assert shop.job(result).state == "ready"


@pytest.mark.slow
def test_running_worker_claims_nothing_from_a_copy_that_has_replaced_its_store(folder: Folder, url: str):
    folder.python("-m", "relet", "detach", address_of(url), "--yes")
    with folder.running("-m", "relet", "worker", "--lease", "3s"):
        until(lambda: run_sql(url, "select 1 from relet.session"))
        run_sql(url, "update relet.origin set name = 'production'")
        run_sql(url, "delete from relet.session")
        add_job(url)
        until(lambda: "relet detach ADDRESS" in (folder.path / "1.log").read_text())
    assert not (folder.path / "mailed").exists()


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_empty_database_is_migrated_and_then_detached(engine: str, tmp_path: Path, request: pytest.FixtureRequest):
    url = f"sqlite:///{tmp_path}/new.db" if engine == "sqlite" else request.getfixturevalue("pg_url")
    (tmp_path / "tasks.py").write_text(TASKS)
    folder = Folder(tmp_path, RELET_URL=url, RELET_COPY_NAME="staging")
    command = ("-m", "relet", "detach", address_of(url), "--yes")
    assert "Run relet migrate" in folder.python(*command, status=Exit.REFUSED)
    assert not (tmp_path / "new.db").exists()

    folder.python("-m", "relet", "migrate")
    folder.python(*command)
    folder.python("-m", "relet", "worker", "--burst")


@pytest.mark.usefixtures("staging")
def test_stores_of_tests_need_no_detaching(new_store: NewStore):
    with App(new_store("sqlite")) as app:
        double = app.task(name="double")(lambda number: 2 * number)
        with app.worker():
            assert double.enqueue(1).result("60s") == 2
        with relet_test(app), app.worker():
            assert double.enqueue(2).result("60s") == 4
