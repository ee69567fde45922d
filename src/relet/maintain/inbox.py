"""The maintenance task that creates jobs from the inbox, a table into which clients insert requests with plain SQL."""

from __future__ import annotations

import msgspec

from relet.errors import Contended
from relet.formats.ids import id_text
from relet.maintain.pending_check import BUSY_US
from relet.maintain.protocol import BATCH, BATCH_PAUSE_US, NotifyWork
from relet.runtime.events import Emitter
from relet.store.db.call_timer import brief_lock_waits
from relet.store.port.inbox import InboxJobBuilder
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store


class ProcessInbox(msgspec.Struct):
    """Turn the inbox's requests for this worker's tasks into jobs, oldest first, and remove them from the table."""

    name = "process inbox"
    every_us = BUSY_US
    runs_when = PendingWork.INBOX

    builder: InboxJobBuilder
    notify_work: NotifyWork
    emit: Emitter

    def run(self, store: Store) -> int | None:
        try:
            with brief_lock_waits():
                batch = store.process_inbox(self.builder, BATCH)
        except Contended:
            if store.has_single_writer:
                raise
            # An application has locked a row's key. The later rows wait too, but the other maintenance goes on.
            return None
        for job, error, _ in batch.rejections:
            self.emit("inbox.rejected", task=job.task, job=id_text(job.id), error=error)
        if batch.rows:
            self.notify_work(again=False)
        return BATCH_PAUSE_US if batch.has_more else None
