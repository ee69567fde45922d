"""Migrate, back up and compare the replicas of a cluster while workers keep running."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from relet.errors import Refused, StoreError, StoreUnavailable
from relet.runtime.clock import MINUTE, MS, SystemClock, pause
from relet.store.cluster.channel import tls_context
from relet.store.cluster.config import Cluster
from relet.store.cluster.db_connection import ClusterDbConnection
from relet.store.cluster.etcd import Etcd
from relet.store.cluster.etcd_log import read_reports
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.open import local_connection
from relet.store.cluster.peers import fetch_statuses
from relet.store.cluster.replica import INBOX_GUARD, Replica, connect
from relet.store.db.floor import refuse_old_workers
from relet.store.db.statements import for_sqlite
from relet.store.db.tables import Report, SchemaStep, check, pending
from relet.store.sqlite.migrate import split_statements, version


def schema_version(cluster: Cluster) -> tuple[int, int]:
    """Return this node's schema version, and the minimum version that code must support to write to the node."""
    with local_connection(cluster) as db, db.read() as tx:
        return version(tx.driver)


def migrate(cluster: Cluster, report: Report | None = None) -> int:
    """Apply the pending migration steps on all nodes, and return how many were applied.

    Raises Refused if a node runs a version of Relet that could not write to the new schema, and SchemaMismatch if
    a live worker does.
    """
    present, floor = schema_version(cluster)
    missing = pending("sqlite", present)
    done = 0
    if missing:
        _refuse_old_nodes(cluster, missing)
    with local_connection(cluster) as db:
        with db.read() as tx:
            refuse_old_workers(tx, floor, missing)
        for step in missing:
            if db.repeat(partial(run_step, db, step)):
                done += 1
                if report:
                    report(step)
        check("sqlite", *schema_version(cluster), db.url)
    return done


def run_step(db: ClusterDbConnection, step: SchemaStep) -> bool:
    """Apply one migration step on all nodes. Returns False if another process has already applied it.

    The step is replicated as SQL text, so that a node of the previous release, which lacks it, can apply it.
    """
    with db.write() as tx:
        if version(tx.driver)[0] >= step.version:
            return False
        record_version = (
            f"insert into relet_schema_version values ({step.version}, {step.floor}, {tx.clocks['now_us']})"
        )
        guard = [INBOX_GUARD] if step.name == "inbox" else []
        db.run_script([*split_statements(for_sqlite(step.text)), *guard, record_version])
        return True


def _refuse_old_nodes(cluster: Cluster, steps: Sequence[SchemaStep]) -> None:
    folder = cluster.local_folder()
    floor = max(step.floor for step in steps)
    try:
        with closing(Etcd(cluster.addresses[folder.number], tls_context(folder))) as etcd:
            reports = read_reports(etcd)
    except NoAnswer:
        raise StoreUnavailable(
            "The cluster is not responding. Nothing was changed. See: relet cluster health"
        ) from None
    if old := [str(node) for node, report in reports.items() if report.schema < floor]:
        raise Refused(
            f"Node {', '.join(old)} runs a version of Relet that could not write to the new schema. "
            "Nothing was changed. Install this version there, restart the node, and migrate again."
        )


def backup(cluster: Cluster, target: Path) -> str:
    """Back up this node's copy of the database to `target`, as a plain SQLite store.

    Returns the reason why the backup may lack acknowledged writes, or "" if it has all of them.
    """
    warning = ""
    with local_connection(cluster) as db:
        try:
            db.catch_up()
        except StoreError as error:
            warning = f"{str(error).partition('. ')[0]}; its replica ends with entry {db.position().number:,}."
        with db.outside_transaction(), closing(connect(cluster.local_folder().replica)) as driver:
            driver.execute("vacuum into ?", (str(target),))
            with closing(Replica(connect(target.absolute()))) as written:
                written.unmark()
    return warning


def compare(cluster: Cluster, done: Callable[[int], None] = lambda _: None) -> tuple[int, dict[int, str]]:
    """Make every running node hash its copy of the database, so that the copies can be compared. Raises StoreError.

    All nodes do so at the same entry of the replication log. Returns that entry's number and the hashes by node. `done`
    is called with each node's number as it finishes.
    """
    with local_connection(cluster) as db:
        number = db.request_comparison()
    context = tls_context(cluster.local_folder())
    digests = dict[int, str]()
    clock = SystemClock()
    deadline = clock.steady() + MINUTE
    while True:
        node_statuses = fetch_statuses(cluster, context)
        for node, status in node_statuses.items():
            if node not in digests and status.compared == number and status.digest:
                digests[node] = status.digest
                done(node)
        unfinished = [status for node, status in node_statuses.items() if node not in digests and not status.obstacle]
        is_catching_up = clock.steady() < deadline and any((status.applied or 0) < number for status in unfinished)
        if not is_catching_up and not any(status.compared == number for status in unfinished):
            return number, dict(sorted(digests.items()))
        pause(100 * MS)
