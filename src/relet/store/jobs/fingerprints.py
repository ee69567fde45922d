"""Record and look up fingerprints, which identify the versions of a task's argument classes."""

from __future__ import annotations

import json
from collections.abc import Mapping

from relet.job.newer_code import OtherCode
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Tx


class FingerprintMethods(StoreMethods):
    """The store methods that tell a worker whether another version of the code is coming or has gone."""

    def record_fingerprints(self, fingerprints: Mapping[str, str]) -> None:
        """Record that workers have these fingerprints, by task name. `open_session` does this for a Python worker."""
        if fingerprints:
            with self._db.write() as tx:
                write_fingerprints(tx, fingerprints)

    def other_code(self, session_id: bytes, task: str, queue: str, fingerprint: str) -> OtherCode:
        """Return what the worker of this session must assume about the code that has this fingerprint of a task."""
        with self._db.read() as tx:
            times = tx.all("fingerprint_times", session_id=session_id, task=task, fingerprint=fingerprint)
            workers = tx.all("fingerprint_workers", session_id=session_id)
        if not times:
            return OtherCode.UNSEEN
        ((first_seen_at, started_at),) = times
        is_newer = started_at is None or first_seen_at > started_at
        # A worker without a list of queues serves all of them.
        is_live = any(
            json.loads(by_task).get(task) == fingerprint and queue in (json.loads(queues) or [queue])
            for queues, by_task in workers
        )
        return OtherCode.DEPLOYED if is_newer or is_live else OtherCode.GONE


def write_fingerprints(tx: Tx, fingerprints: Mapping[str, str]) -> None:
    """Insert the new ones of these fingerprints, in a fixed order so that two starting workers cannot deadlock."""
    if rows := [{"task": task, "fingerprint": fingerprints[task]} for task in sorted(fingerprints)]:
        tx.many("fingerprint_record", rows)
