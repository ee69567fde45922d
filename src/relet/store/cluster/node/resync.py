"""Replaces the local copy by that of another node."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path

import apsw

from relet.runtime.clock import SECOND, pause
from relet.store.cluster.copy import Copy, Damaged, connect
from relet.store.cluster.etcd import Etcd, delete
from relet.store.cluster.folder import move_durably
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.node.situation import Obstacle, Situation
from relet.store.cluster.peers import fetch_copy, statuses
from relet.store.cluster.reports import report_key

UNREADABLE = (apsw.CantOpenError, apsw.CorruptError, apsw.NotADBError, apsw.SQLError)
"""The file is missing, or is not a copy."""
RETRY_US = 5 * SECOND
"""After a transfer that failed, which may have been a large one."""

_ENDINGS = ("-wal", "-shm", "")


def resync(node: Situation, etcd: Etcd, reason: str, *, keep: bool) -> None:
    """One try. `keep`: leave the old content in `damaged.db`. Raises NoAnswer."""
    node.obstruct(Obstacle.COPY, f"fetches a copy: {reason}")
    with node.reporting:
        node.note(applied=None, synced=None, compared=0, digest="")
        etcd.transact(delete(report_key(node.number)))  # so that the log is not trimmed meanwhile
    cluster, part = node.cluster.reread(), node.folder.path / "fetched.part"
    found = statuses(cluster, node.tls, node.others)
    offers = [(status.applied, other) for other, status in found.items() if status.applied is not None]
    for _, source in sorted(offers, reverse=True):
        try:
            fetch_copy(cluster.addresses[source], node.tls, part)
            _check(part, cluster.config.id)
            _install(part, node.folder.copy, keep)
        except (NoAnswer, Damaged, OSError, apsw.Error) as error:
            node.obstruct(
                Obstacle.COPY, f"needs a new copy ({reason}), and could not take that of node {source}: {error}"
            )
            pause(RETRY_US)
        else:
            node.outvoted.clear()
            node.emit("node.copied", source=source)
            return
        finally:
            _remove(part)
    pause(SECOND)


def _check(file: Path, log_id: str) -> None:
    with closing(Copy(connect(file))) as copy:
        if copy.driver.execute("pragma quick_check") != [("ok",)] or copy.checked_position().log != log_id:
            raise Damaged("it is damaged, too")
        copy.driver.execute("pragma journal_mode = wal")


def _install(fetched: Path, file: Path, keep: bool) -> None:
    """Into the open file, as one transaction. An unreadable one is moved away together with its write-ahead log, which SQLite
    would otherwise replay into the new file."""
    aside = file.with_name("damaged.db")
    if keep:
        _remove(aside)
    try:
        with closing(Copy(connect(file))) as old, closing(connect(fetched)) as new:
            old.position()
            if keep:
                old.driver.execute("vacuum into ?", (str(aside),))
            with old.raw.backup("main", new.raw, "main") as backup:
                backup.step()
    except UNREADABLE:
        for ending in _ENDINGS if keep else ():
            with suppress(FileNotFoundError):
                Path(f"{file}{ending}").replace(f"{aside}{ending}")
        _remove(file)
        move_durably(fetched, file)


def _remove(database: Path) -> None:
    for ending in _ENDINGS:
        Path(f"{database}{ending}").unlink(missing_ok=True)
