"""Prepare a job's published values and checkpoints for display."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from relet.formats.redact import HIDDEN, is_secret_name
from relet.formats.secret_finder import without_random_ids
from relet.job.steps import PUBLISHED_NAME
from relet.records.jobs import ValueInfo
from relet.records.record import MAX_DISPLAY_CHARS, redact_data
from relet.store.port.flows import ValueRow
from relet.store.port.store import Insights

MAX_VALUES = 100
VALUES_PER_READ = 5
MAX_DECODED_CHARS = 1_000_000
"""How much of a job's values is kept in decoded form, which can take twenty times the memory of the text."""
PREVIEW_CHARS = 2_000


def newest_values(insights: Insights, job_id: bytes) -> Iterator[ValueInfo]:
    """Yield a job's newest values. Beyond `MAX_DECODED_CHARS`, a value that the output would cut is cut at once."""
    keys = insights.newest_value_keys(job_id, MAX_VALUES)
    chars = 0
    for start in range(0, len(keys), VALUES_PER_READ):
        for row in insights.values(keys[start : start + VALUES_PER_READ]):
            info = shown_value(row)
            if chars > MAX_DECODED_CHARS and len(row.value) > MAX_DISPLAY_CHARS:
                info = replace(info, value=redact_data(info.value, PREVIEW_CHARS))
            chars += len(row.value)
            yield info


def shown_value(row: ValueRow) -> ValueInfo:
    """Build a value's record. A name such as "user:7:api-key" hides the value, as it would hide a field of a result."""
    info = ValueInfo.of(row)
    first, *parts = row.key.split(":")
    is_secret = row.name == PUBLISHED_NAME and any(map(is_secret_name, [first, *map(without_random_ids, parts)]))
    return replace(info, value=HIDDEN) if is_secret else info
