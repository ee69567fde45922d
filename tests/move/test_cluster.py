"""Moves that involve a real cluster."""

import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Event

import pytest

from relet.errors import Contended, OutcomeUnknown, StoreMoved, StoreUnavailable
from relet.store.cluster import config
from relet.store.cluster.local import LocalCluster, free_addresses
from relet.store.cluster.open import local_connection
from relet.store.cluster.replica import connect
from relet.store.open import open_store
from tests.cli.conftest import Cli
from tests.move.conftest import NewStore, with_jobs
from tests.move.office import Office, dump, run_sql
from tests.support import warm
from tests.support.commands import Exit
from tests.support.receiver import Receiver
from tests.support.waiting import until

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("etcd")]

KILLED_MOVE = """
import os, signal, sys
from relet.store.move.protocol import open_move

with open_move(sys.argv[1], sys.argv[2]) as move:
    move.run(lambda progress: progress.stage == sys.argv[3] and os.kill(os.getpid(), signal.SIGKILL))
"""
KILLED_INIT = """
import os, signal, sys
from pathlib import Path
from relet.store.cluster import members
from relet.store.move.new_cluster import first_node

with first_node(members.plan(Path("cluster.toml"), sys.argv[1:], "relet-cluster"), Path("store0.db")):
    os.kill(os.getpid(), signal.SIGKILL)
"""


class Producer:
    """Offers each job to every store that it knows, oldest first, until one of them accepts it."""

    def __init__(self, office: Office, url: str) -> None:
        self.office = office
        self.urls = [url]
        self.accepted_by: list[str] = []
        self.refused_by: set[str] = set()
        self.stop = Event()

    def run(self) -> None:
        apps = {}
        with ExitStack() as stack:
            while not self.stop.wait(0.1):
                number = len(self.accepted_by)
                for url in self.urls:
                    if url not in apps:
                        apps[url] = stack.enter_context(self.office.app(url))
                    try:
                        apps[url].tasks["sell"].options(unique=f"sale-{number}").enqueue(number)
                    except StoreMoved:
                        self.refused_by.add(url)
                    except (StoreUnavailable, Contended, OutcomeUnknown):
                        break  # The unique key makes the next attempt safe.
                    else:
                        self.accepted_by.append(url)
                        break


def move_with_kills(cli: Cli, producer: Producer, source: str, target: str, producers_url: str) -> None:
    """Kill a move before the switch, during it and after it, and then let the command finish it."""
    for stage in ("copying", "switched", "history"):
        assert warm.run([sys.executable, "-c", KILLED_MOVE, source, target, stage]).returncode == -signal.SIGKILL
        if stage == "copying":
            producer.urls.append(producers_url)
            until(lambda: producer.refused_by == set(producer.urls))
    until(lambda: producers_url in producer.accepted_by)
    moved = cli("move", source, target)
    assert moved.status == Exit.OK, moved.err


def test_jobs_run_unchanged_after_interrupted_moves_between_sqlite_postgres_and_a_cluster(
    cli: Cli, office: Office, new_store: NewStore, pg_url: str, tmp_path_factory: pytest.TempPathFactory
):
    first, last = new_store("sqlite"), f"sqlite:///{Path.cwd()}/last.db"
    office.begin(first)
    assert cli("tokens", "add", "deploy", "--url", first).status == Exit.OK
    with Receiver() as chat:  # Adding a channel sends a test message, which the office must not count.
        assert cli("alerts", "add", "slack", chat.url, "--url", first).status == Exit.OK
    with closing(open_store(first)) as store:
        store.set_weight("shared", "acme", 3, "ann")
        store.common_secret("cookies", "secret")
        store.begin_once("api", "request-1", "", office.ids["invite"].bytes)
    before = dump(first)
    assert "$encrypted" in str(before["job"])
    producer = Producer(office, first)
    with LocalCluster(tmp_path_factory.mktemp("cluster")) as nodes, ThreadPoolExecutor() as threads:
        producing = threads.submit(producer.run)
        try:
            until(lambda: producer.accepted_by)
            move_with_kills(cli, producer, first, pg_url, pg_url)
            move_with_kills(cli, producer, pg_url, nodes.url(1), nodes.url(2))
            move_with_kills(cli, producer, nodes.url(3), last, last)
        finally:
            producer.stop.set()
            producing.result()
        assert len(set(nodes.compare().values())) == 1
    after = dump(last)
    # The producer's jobs have no customer, and have advanced the turn that such jobs share.
    before["share"] = [row for row in before["share"] if not row.endswith(", '')")]
    assert before["share"]
    assert [table for table, rows in before.items() if not set(rows) <= set(after[table])] == []
    with office.app(last) as app:
        app.alerts.delete("slack")  # Its receiver has stopped.
    office.finish(last)
    assert office.runs["sell"] == list(range(len(producer.accepted_by)))


def test_cluster_that_has_voided_a_relayed_call_moves_to_postgres(cli: Cli, pg_url: str, tmp_path: Path):
    with LocalCluster(tmp_path) as nodes:
        source = with_jobs(nodes.url(1))
        with local_connection(nodes.cluster) as db, db.long_transaction() as tx:
            tx.run("relay_next_term")
        assert cli("move", source, pg_url, "--yes").status == Exit.OK
    assert len(dump(with_jobs(pg_url))["job"]) == 4


def test_interrupted_conversion_of_a_database_to_a_cluster_can_be_retried(cli: Cli, new_store: NewStore):
    """Afterwards the source database refuses new jobs."""
    source = with_jobs(new_store("sqlite"))
    assert warm.run([sys.executable, "-c", KILLED_INIT, *free_addresses()]).returncode == -signal.SIGKILL
    assert cli("cluster", "init", "--from", "store0.db", *free_addresses()).status == Exit.OK
    with pytest.raises(StoreMoved, match=r"cluster\.toml replaces it"):
        with_jobs(source)
    with closing(connect(config.read(Path("cluster.toml").absolute()).folder(1).replica)) as replica:
        assert len(replica.execute("update relet_job set priority = 1 returning id")) == 2
    assert "out of date" in cli("cluster", "init", "--yes", "--from", "store0.db", *free_addresses()).err


def test_failed_conversion_to_a_cluster_leaves_the_source_database_usable(cli: Cli, new_store: NewStore):
    """A backup that is used as the source is not modified."""
    source = with_jobs(new_store("sqlite"))
    backup = Path(cli("backup", "backups", "--url", source, "--json").json["file"])
    content = backup.read_bytes()
    run_sql(source, "create table unkeyed (note text)")
    assert "unkeyed" in cli("cluster", "init", "--from", "store0.db", *free_addresses()).err
    with_jobs(source)
    assert cli("cluster", "init", "--from", str(backup), *free_addresses()).status == Exit.OK
    assert backup.read_bytes() == content
    assert adoption_of_first_node() == [(0, 1)]


def adoption_of_first_node() -> list[tuple[int, int]]:
    """Return whether the new cluster is marked as a backup, and whether it holds the flows of a restore."""
    with closing(connect(config.read(Path("cluster.toml").absolute()).folder(1).replica)) as replica:
        return replica.execute("select count(backed_up_at), count(restored_at) from relet_origin")


@pytest.mark.parametrize("is_backup", [True, False])
def test_cluster_holds_flows_only_if_the_opened_file_is_a_backup(cli: Cli, new_store: NewStore, is_backup: bool):
    source = with_jobs(new_store("sqlite"))
    file = cli("backup", "backups", "--url", source, "--json").json["file"] if is_backup else "store0.db"
    cli("jobs", "ls", "--url", f"sqlite:///{file}")

    assert cli("cluster", "init", "--from", file, *free_addresses()).status == Exit.OK

    assert adoption_of_first_node() == [(0, is_backup)]
