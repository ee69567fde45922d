"""Prepare a job's log for display."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby

from msgspec.structs import replace

from relet.records.jobs import LogEntry

STREAMED_FIELD = "text"
"""The field in which a task logs each piece of its output, as in `ctx.log("output", text=piece)`."""


def join_streamed(entries: Iterable[LogEntry]) -> list[LogEntry]:
    """Join consecutive log lines that differ only in their piece of streamed text."""
    joined: list[LogEntry] = []
    for stream, group in groupby(entries, key=_stream_of):
        lines = list(group)
        if stream is None or len(lines) == 1:
            joined += lines
        else:
            text = "".join(line.fields[STREAMED_FIELD] for line in lines)
            joined.append(replace(lines[0], message=f"{lines[0].message}: {text}", fields=_other_fields(lines[0])))
    return joined


def _stream_of(entry: LogEntry) -> object:
    is_piece = isinstance(entry.fields.get(STREAMED_FIELD), str)
    return (entry.claim, entry.level, entry.message, _other_fields(entry)) if is_piece else None


def _other_fields(entry: LogEntry) -> dict[str, object]:
    return {name: value for name, value in entry.fields.items() if name != STREAMED_FIELD}
