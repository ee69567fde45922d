"""Read the text that jobs and steps have streamed, and write the rows that cannot wait for a worker's turn."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from relet.job.state import State
from relet.job.stream import Reset
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Row, Tx
from relet.store.flows.interruptions import read_histories
from relet.store.port.streams import OUTLINE_LEVEL, STREAM_PAGE, StampedProgress, StreamNews, StreamPosition, StreamRow
from relet.store.port.values import LogLine


def reset_stream(tx: Tx, job_id: bytes, reset: Reset) -> None:
    """Withdraw the text of the steps that an operator's retry repeats. The caller must have locked the flow."""
    tx.run("stream_append", job_id=job_id, level=OUTLINE_LEVEL, fields=msgspec.json.encode([reset]).decode())


class StreamMethods(StoreMethods):
    """The store method with which a run saves its streamed text by itself."""

    @retry_transient
    def save_stream(self, session_id: bytes, lines: Sequence[LogLine]) -> int:
        """Save rows of one run, unless it has lost its job. Return the number of the last row that was there before."""
        with self._db.write() as tx:
            tx.many("session_lock_shared", [{"session_id": session_id}])
            ((stored,),) = tx.all("stream_last_row", job_id=lines[0].job_id, epoch=lines[0].epoch)
            if missing := [{**line._asdict(), "session_id": session_id} for line in lines if line.n > stored]:
                tx.many("run_log_add", missing)
            return stored


class StreamReading(StoreMethods):
    """The store methods that read streamed text."""

    def stream_news(self, positions: Sequence[StreamPosition]) -> dict[StreamPosition, StreamNews]:
        """Return the news for those positions that have any. One statement does, unless a job ends or reruns."""
        listed = msgspec.json.encode([(job_id.hex(), *rest) for job_id, *rest in positions]).decode()
        packed = b"".join(position.job_id for position in positions)  # SQLite cannot take bytes from JSON.
        with self._db.single_read() as tx:
            rows = tx.all("stream_news", positions=listed, packed=packed, limit=STREAM_PAGE)
        found = _news_by_position(positions, rows)
        if gone := {position.job_id for position, news in found.items() if news.may_be_deleted}:
            with self._db.single_read() as tx:
                rows = tx.each("stream_ended", [{"job_id": job_id} for job_id in gone])
            ends = {job_id: (epoch, State(state)) for job_id, epoch, state in rows}
            for position, news in found.items():
                if news.may_be_deleted and position.job_id in ends:
                    news.epoch, news.ended_as = ends[position.job_id]
                    news.may_be_deleted = False
        self._find_reruns(found)
        return found

    def _find_reruns(self, found: dict[StreamPosition, StreamNews]) -> None:
        """Set `rerun_epoch` for each job that was claimed again. A claim that only makes a dead letter is no rerun."""
        claimed = {
            position: news
            for position, news in found.items()
            if news.epoch > 1 and (news.epoch > position.epoch or news.ended_as is not None)
        }
        if not claimed:
            return
        with self._db.single_read() as tx:
            histories = read_histories(tx, {position.job_id for position in claimed})
        for position, news in claimed.items():
            news.rerun_epoch = news.epoch
            if (history := histories.get(position.job_id)) and history.is_interrupted:
                news.rerun_epoch = min(news.epoch, history.options.starts(history.claims))

    def stream_outline(self, until: StreamPosition) -> list[StreamRow]:
        """Return the rows up to a position that a reader needs in order to continue there."""
        with self._db.single_read() as tx:
            rows = tx.all("stream_outline", job_id=until.job_id, epoch=until.epoch, n=until.n, level=OUTLINE_LEVEL)
        return [StreamRow(*row) for row in rows]


def _news_by_position(positions: Sequence[StreamPosition], rows: Sequence[Row]) -> dict[StreamPosition, StreamNews]:
    found: dict[StreamPosition, StreamNews] = {positions[place]: StreamNews() for place in {row[0] for row in rows}}
    for place, _, epoch, n, entries, _ in sorted(row for row in rows if row[1]):
        found[positions[place]].rows.append(StreamRow(epoch, n, entries))
    for place, _, epoch, stamp, message, percent in (row for row in rows if not row[1]):
        news = found[positions[place]]
        if len(news.rows) == STREAM_PAGE:
            continue
        if epoch is None:
            news.may_be_deleted = True
        else:
            news.epoch, news.progress = epoch, StampedProgress(stamp, percent, message)
    return found
