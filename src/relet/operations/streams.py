"""Join what a job has streamed so far, for its page, the HTTP API and the test harness."""

from __future__ import annotations

from collections.abc import Iterator

from relet.formats.envelope import key_of
from relet.job.stream import Change, Parts, decode_row
from relet.records.jobs import StreamPart
from relet.records.record import decode_value
from relet.store.port.store import Insights
from relet.store.port.streams import STREAM_PAGE, StreamNews, StreamPosition

MAX_SHOWN_CHARS = 1_000_000


def streamed_parts(insights: Insights, job_id: bytes) -> list[StreamPart]:
    """Return the parts that have text, in the order in which a page shows them."""
    pieces: dict[str, list[str]] = {}
    is_cut: dict[str, bool] = {}
    parts = Parts()
    for news in _pages(insights, job_id):
        changes: list[Change] = []
        for epoch, n, entries in news.rows:
            if key_of(entries) is not None:  # It is shown like a result that the caller may not decrypt.
                return [StreamPart("", decode_value(entries), cut=False)]
            changes += parts.apply(epoch, n, decode_row(entries))
        for change in [*changes, *parts.reach_claim(news.rerun_epoch)]:
            if change.replaces:
                pieces[change.part] = []
            pieces[change.part].append(change.text)
            is_cut[change.part] = change.cut
    return [StreamPart(name, "".join(texts), is_cut[name]) for name, texts in pieces.items() if any(texts)]


def newest_parts(insights: Insights, job_id: bytes) -> list[StreamPart]:
    """Return the last parts, until they add up to `MAX_SHOWN_CHARS`."""
    parts = streamed_parts(insights, job_id)
    start, chars = len(parts), 0
    while start and chars < MAX_SHOWN_CHARS:
        start -= 1
        chars += len(parts[start].text)
    return parts[start:]


def _pages(insights: Insights, job_id: bytes) -> Iterator[StreamNews]:
    position = StreamPosition(job_id)
    while True:
        yield (news := insights.stream_news([position]).get(position, StreamNews()))
        if len(news.rows) < STREAM_PAGE:
            return
        position = position._replace(epoch=news.rows[-1].epoch, n=news.rows[-1].n)
