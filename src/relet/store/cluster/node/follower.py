"""Keep this node's replica up to date by applying the log, and replace a replica that can no longer be updated."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

import apsw

from relet.errors import SchemaMismatch, StoreFull
from relet.runtime.clock import MINUTE, SECOND, pause
from relet.runtime.threads import Thread
from relet.store.cluster.etcd import Etcd, KeyEvent, KeyValue, delete, get_metadata, prefix_range
from relet.store.cluster.etcd_log import LOG_KEY, PAGE_REVISIONS, QUEUE_PREFIX, load_entry, read_backlog, report_key
from relet.store.cluster.etcd_process import has_etcd_data
from relet.store.cluster.folder import move_durably
from relet.store.cluster.log import Entry, NoAnswer, Trimmed
from relet.store.cluster.node.state import NodeContext, WriterQueue
from relet.store.cluster.obstacles import Obstacle
from relet.store.cluster.peers import download_replica, fetch_statuses
from relet.store.cluster.replica import Damaged, Position, Replica, connect
from relet.store.sqlite.driver import translate
from relet.store.sqlite.file_identity import identity
from relet.store.sqlite.notifier import notify_workers

WATCH_TIMEOUT_US = 3 * SECOND
"""How long etcd's stream of changes may be silent before it is reopened.

Silence may hide missed changes, because etcd 3.4 can drop them after it compacts its history.
"""

UNREADABLE = (apsw.CantOpenError, apsw.CorruptError, apsw.NotADBError, apsw.SQLError)
"""The SQLite errors which mean that a file is missing or is not a valid replica."""
DOWNLOAD_RETRY_US = 5 * SECOND
"""The delay before retrying a failed download of another node's database, which may be large."""
_FILE_SUFFIXES = ("-wal", "-shm", "")


class Follower:
    """Applies the log to this node's replica. Each machine runs exactly one."""

    def __init__(self, node: NodeContext, writer_queue: WriterQueue) -> None:
        self._node = node
        self._writer_queue = writer_queue
        self._etcd = node.etcd()
        self._history = node.etcd()
        """A second etcd connection, which fetches the pieces of large log entries while the first one streams changes.
        """
        self._watch_timeout_us = WATCH_TIMEOUT_US

    def step(self) -> None:
        """Apply new log entries until etcd's stream of changes ends. Raises NoAnswer if etcd does not reply."""
        node = self._node
        if not has_etcd_data(node.folder):  # The node has not joined the cluster yet.
            return
        try:
            with closing(Replica(connect(node.folder.replica))) as replica:
                self._follow(replica)
        except Trimmed:
            replace_replica(node, self._etcd, "the entries that it needs have been trimmed from the log", keep=False)
        except (Damaged, *UNREADABLE) as error:
            exists = node.folder.replica.exists()
            replace_replica(node, self._etcd, str(error) if exists else "its replica is missing", keep=exists)
        except apsw.BusyError:
            pass
        except SchemaMismatch as error:
            node.set_obstacle(Obstacle.RELET_VERSION, f"cannot write to its replica: {error}")
            pause(SECOND)
        except apsw.Error as error:
            is_full = isinstance(translate(error, "", committing=False), StoreFull)
            node.set_obstacle(Obstacle.DISK_FULL if is_full else Obstacle.COPY, f"cannot write to its replica: {error}")
            pause(SECOND)

    def _follow(self, replica: Replica) -> None:
        node = self._node
        file_identity = identity(self._node.folder.replica)
        with replica.transaction():
            position = replica.checked_position()
        if position.log != node.cluster.config.id:
            raise Damaged("this node's copy of the database belongs to another cluster")
        if node.outvoted.is_set():
            raise Damaged("this node's copy of the database differs from the copies on the other two nodes")
        node.update_status(opened_at_entry=position.number)
        # Turn off SQLite's own lock retries. Their growing pauses would let busy writers starve this thread.
        replica.driver.execute("pragma busy_timeout = 0")
        position = self._apply_backlog(replica)
        tickets = self._etcd.call("kv/range", prefix_range(QUEUE_PREFIX))
        self._writer_queue.reset(tickets.kvs, tickets.header.revision)
        if position.number >= node.status.head:
            self._publish_progress(position.number, position.revision)
            self._watch_timeout_us = WATCH_TIMEOUT_US
        else:  # Double the timeout, because etcd can be slow to send a large backlog of entries.
            self._watch_timeout_us = min(2 * self._watch_timeout_us, 2 * MINUTE)
        try:
            with closing(
                self._etcd.watch(
                    {"key": QUEUE_PREFIX, "range_end": LOG_KEY + b"\0"}, position.revision, self._watch_timeout_us
                )
            ) as changes:
                for events in changes:
                    if (
                        node.outvoted.is_set()
                        or identity(node.folder.replica) != file_identity
                        or not self._apply_events(replica, events)
                    ):
                        return
        except Trimmed:
            # etcd has deleted some of the log entries that this node asked for.
            # If the database has advanced since the request, it may no longer need them, so do not fail.
            if replica.position() == position:
                raise

    def _apply_backlog(self, replica: Replica) -> Position:
        """Let this node's database catch up with the replicated log, by reading the missed entries in small pages.

        This stops when only a few entries remain, which the caller then receives through an etcd watch. Returns how far
        the database has applied the log.
        """
        while True:
            heads = self._etcd.transact(get_metadata(LOG_KEY)).pairs()
            position = replica.position()
            if not heads or heads[0].version - position.number <= PAGE_REVISIONS:
                return position
            for pair in read_backlog(self._history, position.revision, heads[0].mod_revision):
                self._apply(replica, pair)
                self._node.update_status(applied=pair.version)

    def _apply_events(self, replica: Replica, events: Sequence[KeyEvent]) -> bool:
        """Apply new log entries and changes to the writer queue. Return False if an entry is missing from `events`."""
        for event in events:
            if event.kv.key != LOG_KEY:
                self._writer_queue.apply_event(event)
            elif event.kv.version > replica.position().number + 1:
                return False
            else:
                self._apply(replica, event.kv)
        self._watch_timeout_us = WATCH_TIMEOUT_US
        self._publish_progress(replica.position().number, events[-1].kv.mod_revision)
        return True

    def _apply(self, replica: Replica, pair: KeyValue) -> None:
        """Apply one entry of the cluster's replicated log to this node's database. Retry while the database is locked.

        If a process on this node wrote the entry, that process may commit the changes first. The entry is then skipped.
        """
        if replica.position().number >= pair.version:
            return
        logged_entry = load_entry(self._history, pair)
        entry = Entry.decode(logged_entry.data)
        if entry.compare:
            self._start_hashing(logged_entry.number, with_counters=entry.compare_counters)
        wait_us = 200.0
        while replica.position().number < logged_entry.number:
            try:
                replica.apply(logged_entry, entry)
            except apsw.BusyError:
                pause(wait_us := min(wait_us * 1.05, 5_000))
            else:
                if entry.wakes:
                    notify_workers(self._node.folder.notifier_name)

    def _publish_progress(self, number: int, revision: int) -> None:
        node = self._node
        node.state.set_barrier(self._writer_queue.barrier(revision))
        node.update_status(applied=number)
        node.set_obstacle(Obstacle.UNOPENED, "" if number else "is waiting for a second node to join")
        node.set_obstacle(Obstacle.COPY, "")
        node.set_obstacle(Obstacle.DISK_FULL, "")

    def _start_hashing(self, number: int, *, with_counters: bool) -> None:
        """Start hashing this node's database in the background, to check that all nodes hold the same data.

        The hashes are comparable only if all nodes take their snapshot at the same point. Call this just before
        applying entry `number` of the replicated log, when the database has all earlier writes and no later ones.
        """
        node = self._node
        snapshot = Replica(connect(self._node.folder.replica))
        snapshot.driver.execute("begin")
        # Read something now, because SQLite takes a transaction's snapshot at its first read and not at BEGIN.
        snapshot.position()
        node.update_status(compared=number, digest="")

        def hash_all() -> None:
            digest = f"unreadable on node {node.number}"
            with closing(snapshot), suppress(apsw.Error):
                digest = snapshot.digest(with_counters=with_counters)
            with node.report_lock:
                if node.status.compared == number:
                    node.update_status(digest=digest)

        Thread(target=hash_all, daemon=True).start()


def replace_replica(node: NodeContext, etcd: Etcd, reason: str, *, keep: bool) -> None:
    """Try once to replace this node's copy of the database with one downloaded from another node.

    With `keep`, the old content is saved as `damaged.db`. Raises NoAnswer.
    """
    node.set_obstacle(Obstacle.COPY, f"is downloading a new replica: {reason}")
    with node.report_lock:
        node.update_status(applied=None, synced=None, synced_revision=0, opened_at_entry=-1, compared=0, digest="")
        # The downloaded database may be older than this one, and then needs log entries that this one has applied.
        # Delete this node's progress report, which tells the other nodes that it no longer needs those entries.
        etcd.transact(delete(report_key(node.number)))
    cluster = node.cluster.reread()
    part = node.folder.path / "fetched.part"
    node_statuses = fetch_statuses(cluster, node.tls, node.others)
    sources = [(status.applied, other) for other, status in node_statuses.items() if status.applied is not None]
    for _, source in sorted(sources, reverse=True):
        try:
            download_replica(cluster.addresses[source], node.tls, part)
            _verify_download(part, cluster.config.id)
            _install(part, node.folder.replica, keep)
        except (NoAnswer, Damaged, OSError, apsw.Error) as error:
            node.set_obstacle(
                Obstacle.COPY, f"needs a new replica ({reason}), but could not get one from node {source}: {error}"
            )
            pause(DOWNLOAD_RETRY_US)
        else:
            node.outvoted.clear()
            node.emit("node.copied", source=source)
            return
        finally:
            _remove_database(part)
    pause(SECOND)


def _verify_download(file: Path, log_id: str) -> None:
    with closing(Replica(connect(file))) as replica:
        if replica.driver.execute("pragma quick_check") != [("ok",)] or replica.checked_position().log != log_id:
            raise Damaged(
                "this node's copy of the database cannot be repaired, because the copy downloaded from another node "
                "is damaged too"
            )
        replica.driver.execute("pragma journal_mode = wal")


def _install(fetched: Path, file: Path, keep: bool) -> None:
    """Replace the replica's content with the downloaded database.

    The content is written into the existing file in one transaction, because other processes may have it open. An
    unreadable file is moved away together with its write-ahead log, which SQLite would otherwise replay into the new
    file.
    """
    damaged_file = file.with_name("damaged.db")
    if keep:
        _remove_database(damaged_file)
    try:
        with closing(Replica(connect(file))) as old, closing(connect(fetched)) as new:
            old.position()
            if keep:
                old.driver.execute("vacuum into ?", (str(damaged_file),))
            with old.raw.backup("main", new.raw, "main") as backup:
                backup.step()
    except UNREADABLE:
        for suffix in _FILE_SUFFIXES if keep else ():
            with suppress(FileNotFoundError):
                Path(f"{file}{suffix}").replace(f"{damaged_file}{suffix}")
        _remove_database(file)
        move_durably(fetched, file)


def _remove_database(database: Path) -> None:
    for suffix in _FILE_SUFFIXES:
        Path(f"{database}{suffix}").unlink(missing_ok=True)
