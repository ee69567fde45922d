"""The stored form of a job's trace context: a JSON object of the fields that tracing libraries propagate."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

DELAYED = "relet-later"
"""The field in a job's trace context that is set if the job was enqueued to run later instead of at once."""


def encode_trace(fields: Mapping[str, str]) -> str:
    return msgspec.json.encode(fields).decode()


def decode_trace(text: str | None) -> dict[str, str]:
    """Return the fields of a stored trace context, or none if it is missing or unreadable."""
    try:
        return msgspec.json.decode(text or "{}", type=dict[str, str])
    except msgspec.MsgspecError:
        return {}
