"""Applies the entries of other nodes to the local copy, and has the copy replaced when that is no longer possible."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from threading import Thread

import apsw

from relet.errors import SchemaMismatch, StoreFull
from relet.runtime.clock import MINUTE, SECOND, pause
from relet.store.cluster.copy import Copy, Damaged, connect
from relet.store.cluster.etcd import KeyEvent, under
from relet.store.cluster.etcd_log import LINE, LOG, logged
from relet.store.cluster.etcd_process import has_data
from relet.store.cluster.log import Entry, LoggedEntry, Trimmed
from relet.store.cluster.node.line import Line
from relet.store.cluster.node.resync import UNREADABLE, resync
from relet.store.cluster.node.situation import Obstacle, Situation
from relet.store.sqlite.bell import ring
from relet.store.sqlite.driver import translate
from relet.store.sqlite.place import identity

QUIET_US = 3 * SECOND
"""A watch that is silent for so long is made anew, because etcd 3.4 can drop events after a compaction."""


class Follower:
    """The only one on its machine that applies entries."""

    def __init__(self, node: Situation, line: Line) -> None:
        self._node = node
        self._line = line
        self._etcd = node.etcd()
        self._quiet_us = QUIET_US

    def step(self) -> None:
        """Follow until the watch ends. Raises NoAnswer."""
        node = self._node
        if not has_data(node.folder):  # it has yet to join
            return
        try:
            with closing(Copy(connect(node.folder.copy))) as copy:
                self._follow(copy)
        except Trimmed:
            resync(node, self._etcd, "the log no longer has the entries that it lacks", keep=False)
        except (Damaged, *UNREADABLE) as error:
            there = node.folder.copy.exists()
            resync(node, self._etcd, str(error) if there else "it has none", keep=there)
        except apsw.BusyError:
            pass
        except (apsw.Error, SchemaMismatch) as error:
            is_full = isinstance(translate(error, "", committing=False), StoreFull)
            node.obstruct(Obstacle.DISK_FULL if is_full else Obstacle.COPY, f"cannot write to its copy: {error}")
            pause(SECOND)

    def _follow(self, copy: Copy) -> None:
        node, file = self._node, identity(self._node.folder.copy)
        with copy.transaction():
            position = copy.checked_position()
        if position.log != node.cluster.config.id:
            raise Damaged("it belongs to another cluster")
        if node.outvoted.is_set():
            raise Damaged("it differs from the other two")
        line = self._etcd.call("kv/range", under(LINE))
        self._line.reset(line.kvs, line.header.revision)
        if position.number >= node.status.head:
            self._reached(position.number, position.revision)
            self._quiet_us = QUIET_US
        else:  # etcd may need long to put a large backlog into one reply
            self._quiet_us = min(2 * self._quiet_us, 2 * MINUTE)
        copy.driver.execute("pragma busy_timeout = 0")  # SQLite's growing pauses would starve it beside busy writers
        try:
            with closing(
                self._etcd.watch({"key": LINE, "range_end": LOG + b"\0"}, position.revision, self._quiet_us)
            ) as changes:
                for events in changes:
                    if node.outvoted.is_set() or identity(node.folder.copy) != file or not self._take(copy, events):
                        return
        except Trimmed:
            if copy.position() == position:  # else the copy has moved on, and its next entry may still be there
                raise

    def _take(self, copy: Copy, events: Sequence[KeyEvent]) -> bool:
        """False: the watch has skipped an entry."""
        for event in events:
            if event.kv.key != LOG:
                self._line.note(event)
            elif event.kv.version > copy.position().number + 1:
                return False
            else:
                self._apply(copy, logged(event.kv))
        self._quiet_us = QUIET_US
        self._reached(copy.position().number, events[-1].kv.mod_revision)
        return True

    def _apply(self, copy: Copy, one: LoggedEntry) -> None:
        """While the lock is taken, it may be by the writer of this very entry, which then commits it itself."""
        entry, wait_us = None, 200.0
        while copy.position().number < one.number:
            if entry is None:
                entry = Entry.decode(one.data)
                if entry.compare:
                    self._compare(one.number)
            try:
                copy.apply(one, entry)
            except apsw.BusyError:
                pause(wait_us := min(wait_us * 1.05, 5_000))
            else:
                if entry.wakes:
                    ring(self._node.folder.bells)

    def _reached(self, number: int, revision: int) -> None:
        node = self._node
        node.state.set_barrier(self._line.barrier(revision))
        node.note(applied=number)
        node.obstruct(Obstacle.UNOPENED, "" if number else "waits for a second node")
        node.obstruct(Obstacle.COPY, "")
        node.obstruct(Obstacle.DISK_FULL, "")

    def _compare(self, number: int) -> None:
        """Hash the copy as it is now, in the background. Nobody can commit before this entry is applied."""
        node, snapshot = self._node, Copy(connect(self._node.folder.copy))
        snapshot.driver.execute("begin")
        snapshot.position()  # the first read fixes the snapshot
        node.note(compared=number, digest="")

        def hash_all() -> None:
            digest = f"unreadable on node {node.number}"
            with closing(snapshot), suppress(apsw.Error):
                digest = snapshot.digest()
            with node.reporting:
                if node.status.compared == number:
                    node.note(digest=digest)

        Thread(target=hash_all, daemon=True).start()
