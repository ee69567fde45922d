"""Number the jobs that share a unique key, so that the database can store them all.

A duplicate can be queued to run after the original job, but the database allows each key only once. The first job
therefore stores the plain key, and later jobs add the suffix 1, 2 and so on.
"""

from __future__ import annotations

from typing import Any

_SEPARATOR = "\x1f"


def base_key(key: str) -> str:
    """Return the original unique key, without its suffix."""
    return key.partition(_SEPARATOR)[0]


def next_key(key: str) -> str:
    """Return the stored form of a unique key for the next duplicate job, given its stored form for the previous job."""
    base, _, nth = key.partition(_SEPARATOR)
    return f"{base}{_SEPARATOR}{int(nth or 0) + 1:09}"


def key_range(task: str, key: str) -> dict[str, Any]:
    """Return the SQL parameters of the range of stored keys that holds this unique key, with or without a suffix."""
    return {"task": task, "key": key, "key_end": f"{key} "}
