"""Create a cluster from a SQLite store, and block further use of the old store.

The whole file becomes the first node's database, including the application's own tables. The new store becomes usable
when `cluster.toml` is written, because no node can start without that file.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path

import apsw

from relet.errors import Refused
from relet.store.cluster import config, members
from relet.store.cluster.config import Cluster
from relet.store.cluster.folder import NodeFolder
from relet.store.cluster.replica import connect
from relet.store.move.cluster import cluster_url
from relet.store.move.database import MoveRecord, Phase
from relet.store.move.protocol import close_source
from relet.store.move.sqlite import SqliteDatabase
from relet.store.sqlite.open import REPLICA_APPLICATION_ID


def is_working_store(file: Path) -> bool:
    """Return whether the file is a SQLite store in normal use, as opposed to a backup or a cluster node's database.

    A backup is recognized by not being in WAL mode, which Relet switches on when it opens a store.
    """
    try:
        with closing(connect(file.absolute())) as driver:
            driver.execute("select count(*) from relet_schema_version")
            is_replica = driver.execute("pragma application_id") == [(REPLICA_APPLICATION_ID,)]
            return not is_replica and driver.execute("pragma journal_mode") == [("wal",)]
    except apsw.BusyError:
        return True
    except apsw.Error:
        return False  # The file is unreadable. That error is reported later, when the file is copied.


@contextmanager
def first_node(cluster: Cluster, file: Path | None) -> Generator[NodeFolder]:
    """Set up the first node of a new cluster with the data from `file`. The `with` block must write `cluster.toml`.

    If `file` is a live store, the cluster replaces it: the file refuses all further work, unless the setup fails. If
    `file` is a backup or another node's database, it stays unchanged and can be restored again. The cluster
    adopts it, as `relet adopt` does.

    The call can be repeated after a crash. Raises Refused, UsageError or StoreError.
    """
    if file is None or not is_working_store(file):
        yield members.create_first_node(cluster, file, _adopt if file else None)
        return
    with closing(SqliteDatabase(file)) as source:
        source.load()
        if source.record is None:
            source.migrate()
        elif not _is_interrupted_init(source.record, cluster):
            raise Refused(
                f"A cluster cannot be created from {file}, because its jobs may be out of date. That database is part "
                f"of a move of jobs to or from {source.record.other_url}. Nothing was changed. To create a cluster "
                "again, use --from with a backup or with a node's database file, copy.db."
            )
        with source.read() as tx:
            record = MoveRecord(Phase.LEAVING, cluster.config.id, tx.origin(), cluster_url(cluster))
        close_source(source, record)
        try:
            folder = members.create_first_node(cluster, file, _remove_fence)
            source.advance(record.in_phase(Phase.SWITCHED))
            yield folder
        finally:
            source.advance(record.in_phase(Phase.LEFT) if _was_created(record, cluster) else None)


def _is_interrupted_init(record: MoveRecord, cluster: Cluster) -> bool:
    is_unfinished = record.phase in (Phase.LEAVING, Phase.SWITCHED) and not record.copy_id
    return is_unfinished and record.other_url == cluster_url(cluster) and not _was_created(record, cluster)


def _was_created(record: MoveRecord, cluster: Cluster) -> bool:
    return cluster.file.exists() and config.read(cluster.file).config.id == record.move_id


def _remove_fence(file: Path) -> None:
    with closing(SqliteDatabase(file)) as copy:
        copy.load()
        copy.advance(None)
        with copy.read() as tx:
            is_copy = tx.is_copy()
    if is_copy:  # A backup looks like a store in use once a command has opened it.
        _adopt(file)


def _adopt(file: Path) -> None:
    with closing(SqliteDatabase(file)) as copy:
        copy.migrate()
        copy.write(lambda tx: tx.adopt())
