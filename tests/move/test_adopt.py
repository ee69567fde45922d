"""A copy or a restored backup runs nothing until `relet adopt`, which holds the flows that may have lost events."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import apsw
import psycopg
import pytest

from relet import App, Cancel, Flow
from relet.errors import Refused
from relet.store.restore import restoring
from relet.store.sqlite.open import REPLICA_APPLICATION_ID
from relet.testing import relet_test
from tests.atomic.orms import ORMS
from tests.cli.conftest import Cli
from tests.contrib.celery_adapter.deployment import deployed
from tests.contrib.programs import Folder
from tests.move.conftest import POSTGRES, NewStore, move
from tests.move.office import run_sql
from tests.move.test_detach import TASKS, add_job, address_of, count_jobs
from tests.support.commands import Exit
from tests.support.postgres import PostgresServer, find_binaries
from tests.support.units import DAY
from tests.support.waiting import until

URL = "sqlite:///jobs.db"


def is_copy(url: str) -> bool:
    with App(url) as app:
        return "store_is_copy" in [problem.kind for problem in app.status().problems]


def back_up(cli: Cli, url: str) -> str:
    return cli("backup", "backups", "--url", url, "--json").json["file"]


def load_dump(original: str, copy: str) -> None:
    dump = subprocess.run([find_binaries() / "pg_dump", original], check=True, capture_output=True).stdout
    subprocess.run([find_binaries() / "psql", "-q", copy], input=dump, check=True, capture_output=True)


@pytest.fixture(params=["sqlite", POSTGRES])
def copy(request: pytest.FixtureRequest, cli: Cli, new_store: NewStore) -> str:
    """A copy of a store with one ready job."""
    original = new_store(request.param)
    add_job(original)
    if request.param == "sqlite":
        return f"sqlite:///{Path(back_up(cli, original)).absolute()}"
    url = request.getfixturevalue("pg_url")
    load_dump(original, url)
    return url


def project(url: str, **variables: str) -> Folder:
    Path("tasks.py").write_text(TASKS)
    return Folder(Path.cwd(), RELET_URL=url, RELET_APP="tasks", **variables)


# ── Until it is adopted ──


def test_worker_stays_healthy_and_starts_once_the_copy_is_adopted(cli: Cli, copy: str):
    events: list[str] = []
    with App(copy) as app:
        mail = app.task(name="mail")(lambda: None)
        with app.worker(emit=lambda event, /, **_: events.append(event)) as worker:
            until(lambda: "store.copy" in events)
            job = mail.enqueue()
            status = worker.status()
            assert (status.awaits_adoption, status.healthy, status.holds_lease) == (True, True, False)
            assert run_sql(copy, "select count(*) from relet.ready") == [(2,)]

            assert cli("adopt", "--url", copy, "--json").json["was_copy"]

            job.result("45s")
            assert not worker.status().awaits_adoption
    assert events.count("store.copy") == 1
    assert run_sql(copy, "select act, outcome from relet.audit") == [("store.adopt", "done")]


@pytest.mark.slow
def test_worker_that_outlives_a_restore_waits_for_the_adoption(cli: Cli, new_store: NewStore):
    url = new_store("postgres")
    events: list[str] = []
    with App(url) as app:
        mail = app.task(name="mail")(lambda: None)
        with app.worker(emit=lambda event, /, **_: events.append(event)):
            mail.enqueue().result("45s")
            dump = subprocess.check_output([find_binaries() / "pg_dump", "--schema=relet", url])
            restore = b"alter schema relet rename to relet_old;\n" + dump
            subprocess.run([find_binaries() / "psql", "-1q", url], input=restore, check=True, capture_output=True)
            job = mail.enqueue()
            until(lambda: "store.copy" in events)
            assert job.state == "ready"

            cli("adopt", "--url", url)

            job.result("45s")


@pytest.mark.slow
def test_status_health_and_metrics_call_a_copy_critical_but_probes_pass(cli: Cli, copy: str):
    first, *_ = cli("status", "--url", copy, "--json").json["problems"]
    assert (first["kind"], first["severity"]) == ("store_is_copy", "critical")
    assert "relet adopt" in first["next"]
    assert "is a copy" in cli("health", "--url", copy).out

    with project(copy).serving("-m", "relet", "web", "--port", "PORT", "--auth", "off") as web:
        assert [web.get(path).status_code for path in ("/livez", "/readyz", "/")] == [200, 200, 200]
        metrics = web.get("/metrics").text
        refused = web.post("/api/v1/turns", json={"worker": "remote", "tasks": ["mail"]})
    assert 'relet_problems{severity="critical"} 1.0' in metrics
    assert "relet_healthy 0.0" in metrics
    assert (refused.status_code, "relet adopt" in refused.text) == (503, True)


@pytest.mark.slow
def test_burst_prints_its_start_line_and_exits(copy: str):
    folder = project(copy)
    refused = folder.python("-m", "relet", "worker", "--burst", status=Exit.REFUSED)
    assert "is ready" in refused
    assert "relet adopt" in refused
    assert "relet adopt" in folder.python("-m", "relet", "run", "--once", status=Exit.REFUSED)
    assert not Path("mailed").exists()

    folder.python("-m", "relet", "adopt")

    assert "is ready" in folder.python("-m", "relet", "worker", "--burst")
    assert Path("mailed").exists()


@pytest.mark.slow
@pytest.mark.parametrize("copy", ["sqlite"], indirect=True)
def test_relet_up_keeps_its_waiting_worker(copy: str):
    folder = project(copy)
    Path("relet.toml").write_text("[up.worker]\n")
    with folder.running("-m", "relet", "up"):
        until(lambda: "relet adopt" in Path("0.log").read_text())
        until(lambda: "standby" in folder.python("-m", "relet", "up", "status"), 30, 0.2)
        folder.python("-m", "relet", "adopt")
        until(Path("mailed").exists)


@pytest.mark.slow
@pytest.mark.parametrize("has_loader", [False, True], ids=["relet worker", "celery worker"])
def test_worker_of_a_celery_application_waits_for_the_adoption(cli: Cli, has_loader: bool, tmp_path: Path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    with deployed(tmp_path, url, has_loader=has_loader) as shop:
        result = shop.tasks.add.delay(1, 2)
        run_sql(url, "update relet.origin set backed_up_at = 1")
        with shop.worker():
            until(lambda: "relet adopt" in shop.log())
            assert shop.job(result).state == "ready"
            cli("adopt", "--url", url)
            assert result.get(45) == 3


@pytest.mark.slow
def test_outbox_is_relayed_only_after_the_adoption(cli: Cli, copy: str, tmp_path: Path):
    with App(copy) as app, closing(ORMS["sqlalchemy"](app, f"sqlite:///{tmp_path}/shop.db")) as shop:
        job = shop.request(lambda: shop.ship.enqueue(1))
        with app.worker() as worker:
            until(lambda: worker.status().awaits_adoption)
            assert (shop.count("jobs_outbox"), shop.count("jobs_receipt")) == (1, 0)

            cli("adopt", "--url", copy)

            assert job.result("45s") == 1


def test_copy_is_not_moved_but_is_detached_without_a_name(cli: Cli, copy: str, new_store: NewStore):
    assert "relet adopt" in cli("move", copy, new_store("sqlite"), "--yes").err
    assert cli("adopt", "--dry-run", "--url", copy).status == Exit.OK
    assert is_copy(copy)

    changes = [cli("detach", address_of(copy), "--url", copy, "--yes", "--json").json["changed"] for _ in range(2)]

    assert (changes, is_copy(copy), count_jobs(copy)) == ([True, False], False, 0)


# ── What counts as a copy ──


@pytest.mark.parametrize("engines", [("sqlite", "sqlite"), ("sqlite", "postgres"), ("postgres", "postgres")])
def test_moved_store_is_the_original(new_store: NewStore, engines: tuple[str, str], request: pytest.FixtureRequest):
    source = new_store(engines[0])
    target = request.getfixturevalue("pg_url") if engines[1] == "postgres" else new_store("sqlite")
    add_job(source)

    move(source, target)

    assert not is_copy(target)


def test_moved_file_is_the_original(cli: Cli, new_store: NewStore):
    url = new_store("sqlite")
    back_up(cli, url)
    shutil.copy(address_of(url), "moved.db")

    assert not is_copy(url)
    assert not is_copy("sqlite:///moved.db")


@pytest.mark.slow
@pytest.mark.usefixtures("cli")
def test_clone_of_a_database_is_a_copy_only_if_workers_have_run(new_store: NewStore, pg: PostgresServer):
    url = new_store("postgres")

    def is_clone_a_copy() -> bool:
        clone = pg.create_database(url.rpartition("/")[2])
        try:
            return is_copy(pg.url(clone))
        finally:
            pg.drop_database(clone)

    assert not is_clone_a_copy()
    project(url).python("-m", "relet", "worker", "--burst")
    with psycopg.connect(url, autocommit=True) as raw:
        raw.execute("vacuum full")
        keeps_database_ids = raw.info.server_version >= 150000

    assert not is_copy(url)
    assert is_clone_a_copy() == keeps_database_ids


@pytest.mark.system
def test_dump_of_a_restored_store_is_a_copy_on_another_new_server(cli: Cli, new_store: NewStore):
    """Two new servers give the restored objects the same ids."""
    with PostgresServer.launch() as first, PostgresServer.launch() as second:
        restored, copy = (server.url(server.create_database()) for server in (first, second))
        load_dump(new_store("postgres"), restored)
        cli("adopt", "--url", restored)

        load_dump(restored, copy)

        assert (is_copy(restored), is_copy(copy)) == (False, True)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a-production", "production"])
def test_dump_that_is_loaded_over_a_detached_copy_runs_nothing(cli: Cli, new_store: NewStore, name: str):
    production, staging = new_store("postgres"), new_store("postgres")
    run_sql(production, "update relet.origin set name = :name", name=name)
    add_job(production)
    folder = project(staging, RELET_COPY_NAME="staging", RELET_POLL="50ms")
    detach = ("-m", "relet", "detach", address_of(staging), "--yes")
    folder.python(*detach)

    with folder.running("-m", "relet", "worker"):
        until(lambda: run_sql(staging, "select 1 from relet.session"))
        load_dump(production, staging)
        until(lambda: "relet detach ADDRESS" in Path("1.log").read_text())

    folder.python("-m", "relet", "worker", "--burst", status=Exit.USAGE)
    assert "the rows of both" in cli("adopt", "--url", staging).err
    assert (count_jobs(staging), Path("mailed").exists()) == (1, False)
    folder.python(*detach)
    folder.python("-m", "relet", "worker", "--burst")
    assert (count_jobs(staging), Path("mailed").exists()) == (0, False)


# ── Held flows ──


class Shop:
    """Flows that charge, wait a day for an event, and are undone without it."""

    def __init__(self) -> None:
        self.app = app = App()
        self.refunds: list[int] = []

        @app.task
        def charge(order: int) -> int:
            return order

        @app.task
        def refund(order: int) -> None:
            self.refunds.append(order)

        @app.task
        def approval(flow: Flow, order: int) -> bool:
            return bool(flow.wait_for(f"approved:{order}", bool, timeout="1d"))

        @app.task
        def checkout(flow: Flow, order: int, how: str = "wait") -> None:
            flow.step(charge.call(order), undo=refund)
            if how == "child":
                answer = flow.run(approval.call(order))
            elif how == "first":
                answer = flow.first({f"approved:{order}": bool, f"declined:{order}": bool}, timeout="1d")
            else:
                answer = flow.wait_for(f"approved:{order}", bool, timeout="1d")
            if not answer:
                raise Cancel("not approved in time")

        @app.task
        def subscription(flow: Flow, month: int) -> int:
            flow.step(charge.call(month), undo=refund)
            if month < 3 and not flow.wait_for("cancelled", bool, timeout="1d"):
                flow.again(month + 1)
            return month

        self.approval, self.checkout, self.subscription = approval, checkout, subscription

    def adopt(self) -> None:
        """Adopt the store, as after the restore of a snapshot."""
        with closing(self.app.open_store()) as store:
            store.adopt()
        self.test.advance("1s")

    def let_a_day_pass(self) -> None:
        self.test.run_until_idle()
        self.test.advance("25h")
        self.test.run_until_idle()

    def problems(self) -> list[str]:
        return [problem.kind for problem in self.app.status().problems]


@pytest.fixture
def shop() -> Iterator[Shop]:
    shop = Shop()
    with relet_test(shop.app) as shop.test:
        yield shop


@pytest.mark.parametrize("how", ["wait", "first", "child"])
@pytest.mark.parametrize("has_begun", [True, False])
def test_wait_from_before_the_restore_stays_open_until_its_event_comes(shop: Shop, how: str, has_begun: bool):
    job = shop.checkout.enqueue(1, how)
    if has_begun:
        shop.test.run_until_idle()
    shop.adopt()

    shop.let_a_day_pass()
    shop.let_a_day_pass()

    assert (job.state, "flow_held" in shop.problems()) == ("scheduled", True)
    shop.app.emit("approved:1", True)
    shop.test.run_until_idle()
    assert (job.state, shop.refunds, "flow_held" in shop.problems()) == ("succeeded", [], False)


def test_event_that_is_emitted_again_after_the_timeout_counts(shop: Shop):
    job = shop.checkout.enqueue(1)
    shop.test.run_until_idle()
    shop.test.clock.advance(2 * DAY)
    shop.adopt()

    shop.app.emit("approved:1", True)
    shop.let_a_day_pass()

    assert (job.state, shop.refunds) == ("succeeded", [])


def test_newer_flow_and_flow_without_an_undo_time_out_as_usual(shop: Shop):
    harmless = shop.approval.enqueue(1)
    shop.adopt()
    shop.checkout.enqueue(2)
    shop.checkout.enqueue(3, "child")

    shop.let_a_day_pass()

    assert (harmless.result(), sorted(shop.refunds)) == (False, [2, 3])


def test_endless_flow_is_held_only_in_the_restored_round(shop: Shop):
    job = shop.subscription.enqueue(1)
    shop.adopt()
    shop.let_a_day_pass()
    assert "flow_held" in shop.problems()

    shop.app.flows.skip(job.id, "cancelled")
    shop.let_a_day_pass()

    assert job.result() == 3


def test_holds_end_when_nothing_was_lost(shop: Shop):
    shop.checkout.enqueue(1)
    shop.checkout.options(delay="25h").enqueue(2)
    shop.adopt()
    shop.let_a_day_pass()

    with closing(shop.app.open_store()) as store:
        assert store.end_restore_holds("ann") == 1
    shop.let_a_day_pass()

    assert shop.refunds == [1, 2]


def test_nothing_lost_holds_no_flow_and_asks_before_it_ends_earlier_holds(cli: Cli, copy: str):
    def has_holds() -> bool:
        return run_sql(copy, "select restored_at from relet.origin") != [(None,)]

    for _ in range(2):
        assert cli("adopt", "--nothing-lost", "--url", copy).status == Exit.OK
    assert (is_copy(copy), has_holds()) == (False, False)
    cli("adopt", "--url", copy)

    assert cli("adopt", "--nothing-lost", "--no-input", "--url", copy).status == Exit.USAGE
    assert has_holds()
    cli("adopt", "--nothing-lost", "--yes", "--url", copy)
    assert not has_holds()


@pytest.mark.slow
def test_held_wait_times_out_when_the_command_ends_the_holds(cli: Cli, copy: str):
    with App(copy) as app:
        charge = app.task(name="charge")(lambda: 1)
        refund = app.task(name="refund")(lambda payment: payment)

        @app.task(name="checkout")
        def checkout(flow: Flow) -> bool:
            flow.step(charge.call(), name="charge", undo=refund)
            return bool(flow.wait_for("approved", bool, timeout="100ms"))

        cli("adopt", "--url", copy)
        job = checkout.enqueue()
        cli("adopt", "--url", copy)  # A snapshot is adopted in the same way as a recognized copy.
        with app.worker():
            until(lambda: "flow_held" in [problem.kind for problem in app.status().problems], 45, 0.1)

            assert cli("adopt", "--nothing-lost", "--yes", "--url", copy, "--json").json["released_waits"] == 1

            assert job.result("45s") is False


# ── relet restore ──


@pytest.fixture
def backup(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> str:
    """A backup with one job, of the store `jobs.db`, which has two."""
    monkeypatch.setenv("RELET_URL", URL)
    add_job(URL)
    file = back_up(cli, URL)
    add_job(URL)
    return file


@pytest.mark.slow
def test_restore_sets_the_old_file_aside_with_what_its_log_holds(cli: Cli, backup: str):
    crash = "import os, tasks; tasks.mail.enqueue(); os._exit(0)"
    project(URL).python("-c", crash)
    assert Path("jobs.db-wal").stat().st_size
    Path("jobs.db").chmod(0o604)
    before = Path(backup).read_bytes()

    replaced = cli("restore", backup, "--json").json["replaced"]

    assert (count_jobs(URL), is_copy(URL), count_jobs(f"sqlite:///{replaced}")) == (1, False, 3)
    assert run_sql(URL, "select count(restored_at) from relet.origin") == [(1,)]
    assert Path("jobs.db").stat().st_mode & 0o777 == 0o604
    assert Path(backup).read_bytes() == before


@pytest.mark.parametrize("damage", ["missing", "overwritten"])
def test_restore_replaces_a_lost_file_and_ignores_its_log(cli: Cli, backup: str, damage: str):
    with App(URL) as app:
        app.enqueue_by_name("mail", {})
        os.link("jobs.db-wal", "log")
    Path("log").rename("jobs.db-wal")
    Path("jobs.db").unlink() if damage == "missing" else Path("jobs.db").write_text("damaged" * 1000)

    assert cli("restore", backup).status == Exit.OK

    assert count_jobs(URL) == 1
    assert run_sql(URL, "pragma integrity_check") == [("ok",)]


def test_restore_refuses_an_open_store_and_a_file_that_is_no_backup(cli: Cli, backup: str):
    Path("empty.db").touch()
    Path("cut.db").write_bytes(Path(backup).read_bytes()[:-20_000])
    with App(URL):
        assert "Stop the workers" in cli("restore", backup).err
    for file in ("missing.db", "empty.db", "cut.db", "jobs.db"):
        assert cli("restore", file).status == Exit.USAGE, file
    assert "pg_restore" in cli("restore", backup, "--url", "postgresql://127.0.0.1/shop").err

    assert count_jobs(URL) == 2
    assert not [*Path().glob("*replaced*"), *Path().glob(".relet-restore*")]


def test_restore_holds_only_the_flows_from_before_the_backup(cli: Cli, backup: str):
    backed_up_at = run_sql(f"sqlite:///{backup}", "select backed_up_at from relet.origin")

    cli("restore", backup)

    assert run_sql(URL, "select restored_at from relet.origin") == backed_up_at


def test_restore_refuses_a_store_that_is_opened_during_the_copy(backup: str):
    with (
        ExitStack() as programs,
        pytest.raises(Refused, match="Stop the workers"),
        restoring(Path(backup), Path("jobs.db")),
    ):
        programs.enter_context(App(URL))

    assert count_jobs(URL) == 2


def test_restore_refuses_the_replica_of_a_cluster_node(cli: Cli, backup: str):
    with closing(apsw.Connection(backup)) as replica:
        replica.pragma("application_id", REPLICA_APPLICATION_ID)

    assert "Run relet backup on that node" in cli("restore", backup).err
    assert count_jobs(URL) == 2


def test_restore_refuses_another_stores_backup_and_a_store_that_nothing_names(cli: Cli, backup: str, monkeypatch):
    add_job("sqlite:///other.db")
    assert "another store" in cli("restore", backup, "--url", "sqlite:///other.db").err
    App("sqlite:///empty.db").open().close()
    assert cli("restore", backup, "--url", "sqlite:///empty.db").status == Exit.OK
    monkeypatch.delenv("RELET_URL")
    assert "--url" in cli("restore", backup).err
    assert not Path("relet.db").exists()


def test_staging_does_not_rotate_the_backups_of_its_original(cli: Cli, backup: str, monkeypatch):
    monkeypatch.setenv("RELET_COPY_NAME", "staging")
    assert cli("backup", "backups", "--keep", "1", "--json").json["file"][-11:] != backup[-11:]
    assert Path(backup).exists()


def test_restore_for_staging_neither_replaces_production_nor_adopts(
    cli: Cli, backup: str, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setenv("RELET_COPY_NAME", "staging")
    assert cli("restore", backup).status == Exit.USAGE
    assert count_jobs(URL) == 2

    for _ in range(2):
        assert not cli("restore", backup, "--url", "sqlite:///staging.db", "--json").json["adopted"]
    assert is_copy("sqlite:///staging.db")
