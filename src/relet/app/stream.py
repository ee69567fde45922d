"""The reading side of `ctx.stream`: `job.stream()` and its events."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Callable, Generator, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from itertools import groupby
from operator import attrgetter
from typing import Literal

import msgspec

from relet.app.aio import Threads
from relet.errors import StoreUnavailable, UsageError
from relet.formats.envelope import require_decrypted
from relet.formats.textsafe import shown
from relet.job.stream import AFTER_LAST_ROW, BEFORE_FIRST_ROW, Change, Parts, decode_row
from relet.runtime.clock import MS, SECOND, Clock
from relet.store.connections.current import in_transaction, waiting_for
from relet.store.port.rows import JobRow
from relet.store.port.streams import STREAM_PAGE, StreamNews, StreamPosition, StreamRow
from relet.store.shared import SharedStore

IDLE_US = 15 * SECOND
"""After this silence, a reader gets an event anyway. Proxies then keep its connection, and a lost client is noticed."""
OWN_POLL_US = 100 * MS
"""How often a reader polls by itself while the shared poller may not see its job."""

_CURSOR = re.compile(r"([0-9a-f]{8})-([0-9]{1,9})-([0-9]{1,10})-([0-9]{1,9})")


class StreamEvent(msgspec.Struct, frozen=True):
    """An event of `job.stream()`. It never holds a log line or an error, so you can pass it on to the job's owner."""

    kind: Literal["text", "progress", "idle", "end"]
    """An "idle" event only keeps the connection alive. It comes first if there is no other, and after 15 silent seconds."""
    cursor: str
    """To continue after this event, call `job.stream(after=cursor)`."""
    text: str
    """The new text, the message of the progress, or at the end "succeeded", "dead" or "cancelled"."""
    part: str
    """The name of the part that the text belongs to. Show the parts in the order in which they first appear."""
    replaces: bool = False
    """True if the text replaces all that the part has had so far."""
    cut: bool = False
    """True if the part has reached the setting `max_payload`, so that the rest of its text is missing."""
    percent: float | None = None
    """The progress, from 0 to 100."""

    @property
    def sse(self) -> bytes:
        """The event in the format of Server-Sent Events, with its fields as one line of JSON."""
        return f"id: {self.cursor}\nevent: {self.kind}\ndata: ".encode() + msgspec.json.encode(self) + b"\n\n"


class StreamReader:
    """One caller's place in a job's stream. Once it is up to date, the process's shared poller hands it the news."""

    def __init__(
        self, store: SharedStore, clock: Clock, job_id: bytes, find_job: Callable[[], JobRow | None], after: str | None
    ) -> None:
        """`find_job` returns None while the job is in an outbox. Raises UsageError if `after` is no cursor of this job."""
        self._store = store
        self._clock = clock
        self._find_job = find_job
        self._job_tag = job_id[-4:].hex()
        self._seen = _parse_cursor(after, self._job_tag)
        """The place of the last change that the caller has got."""
        epoch, n, _ = self._seen
        self._position = StreamPosition(job_id, epoch, n - 1)  # The caller may have only the beginning of that row.
        self._parts = Parts()
        self._progress: tuple[float, str] | None = None
        self._is_job_found = self._is_over = False
        self._must_read = True
        self._news_at = clock.steady()
        self._event_at: int | None = None

    def events(self) -> Generator[StreamEvent]:
        while not self._is_over:
            news = None
            if not self._must_read:
                with self._waiting() as (found, timeout_s), suppress(TimeoutError):
                    news = found.result(timeout_s)
            yield from self._events_of(self._read() if self._reads_itself(news) else news)

    async def aevents(self, threads: Threads) -> AsyncGenerator[StreamEvent]:
        import asyncio

        while not self._is_over:
            news = None
            if not self._must_read:
                with self._waiting() as (found, timeout_s), suppress(TimeoutError):
                    async with asyncio.timeout(timeout_s):
                        news = await asyncio.wrap_future(found)
            for event in self._events_of(await threads.run(self._read, "read") if self._reads_itself(news) else news):
                yield event

    # ── getting the news ──
    @property
    def _polls_itself(self) -> bool:
        return not self._is_job_found or self._store.has_own_connection

    def _reads_itself(self, news: StreamNews | None) -> bool:
        return news is None and (self._must_read or self._polls_itself or self._store.stream_watcher.is_failing)

    @contextmanager
    def _waiting(self) -> Generator[tuple[Future[StreamNews], float]]:
        """Yield a future for the next news, and the number of seconds to wait for it."""
        job_id = self._position.job_id
        with waiting_for(job_id):
            if self._polls_itself:
                self._store.refuse_endless_wait("job.stream()", job_id)
                yield Future(), OWN_POLL_US / SECOND
                return
            now = self._clock.steady()
            with self._store.stream_watcher.watch(self._position, now - self._news_at) as found:
                yield found, max(OWN_POLL_US, (self._event_at or now) + IDLE_US - now) / SECOND

    def _read(self) -> StreamNews | None:
        """Read the store directly. An outage is an error only at first, when the store's URL may be wrong."""
        try:
            if not self._is_job_found:
                if (job := self._find_job()) is None:
                    return None
                self._catch_up(job)
            with self._store.use("read") as store:
                news = store.insights.stream_news([self._position]).get(self._position)
            if news is not None and news.may_be_deleted:
                self._find_job()  # This raises NotFound, unless an operator has just retried the job.
        except StoreUnavailable:
            if self._event_at is None or in_transaction():
                raise
            return None
        return news

    def _catch_up(self, job: JobRow) -> None:
        """Learn which parts the caller has from before its cursor."""
        if self._position.epoch > job.epoch:
            raise UsageError(
                "The cursor is ahead of this job's stream. Read the stream from its start, without after=."
            )
        self._position = self._position._replace(job_id=job.id)
        if self._position.epoch:
            with self._store.use("read") as store:
                self._apply(store.insights.stream_outline(self._position))
        self._is_job_found = True

    # ── turning the news into events ──
    def _events_of(self, news: StreamNews | None) -> list[StreamEvent]:
        now = self._clock.steady()
        self._must_read = news is not None and (len(news.rows) == STREAM_PAGE or news.may_be_deleted)
        events: list[StreamEvent] = []
        if news is not None:
            self._news_at = now
            events = [*self._text_events(news), *self._other_events(news)]
        if not events and (self._event_at is None or now - self._event_at >= IDLE_US):
            events.append(StreamEvent("idle", self._cursor, "", ""))
        if events:
            self._event_at = now
        return events

    def _apply(self, rows: Sequence[StreamRow]) -> list[Change]:
        return [
            change
            for epoch, n, entries in rows
            for change in self._parts.apply(epoch, n, decode_row(require_decrypted(entries, "The job's stream")))
        ]

    def _text_events(self, news: StreamNews) -> Iterator[StreamEvent]:
        """Yield one event for each series of changes to the same part."""
        changes = [*self._apply(news.rows), *self._parts.reach_claim(news.rerun_epoch)]
        last = news.rows[-1] if news.rows else self._position
        epoch, n = max((last.epoch, last.n), (news.epoch, BEFORE_FIRST_ROW))
        self._position = self._position._replace(epoch=epoch, n=n)
        for part, group in groupby([change for change in changes if change.at > self._seen], attrgetter("part")):
            series: list[Change] = []
            for change in group:
                if change.replaces:
                    series.clear()
                series.append(change)
            self._seen = series[-1].at
            text = "".join(change.text for change in series)
            yield StreamEvent("text", self._cursor, text, part, series[0].replaces, series[-1].cut)

    def _other_events(self, news: StreamNews) -> Iterator[StreamEvent]:
        if news.progress is not None:
            stamp, percent, message = news.progress
            self._position = self._position._replace(progress_stamp=stamp)
            if percent is not None and (percent, message or "") != self._progress:
                self._progress = percent, message or ""
                yield StreamEvent("progress", self._cursor, message or "", "", percent=percent)
        if news.ended_as is not None:
            self._is_over = True
            yield StreamEvent("end", self._cursor, news.ended_as.value, "")

    @property
    def _cursor(self) -> str:
        epoch, n, change = self._seen
        return f"{self._job_tag}-{epoch}-{n - BEFORE_FIRST_ROW}-{change}"


def _parse_cursor(cursor: object, job_tag: str) -> tuple[int, int, int]:
    if cursor is None or cursor == "":
        return 0, BEFORE_FIRST_ROW, 0
    match = _CURSOR.fullmatch(cursor) if isinstance(cursor, str) else None
    if match is None or match[1] != job_tag or BEFORE_FIRST_ROW + int(match[3]) > AFTER_LAST_ROW:
        raise UsageError(
            f"{shown(cursor)} is not a valid cursor of this job's stream. To continue after one of its events, pass "
            "after=event.cursor. To read from the start, leave after= out."
        )
    return int(match[2]), BEFORE_FIRST_ROW + int(match[3]), int(match[4])
