"""Number the jobs that share a unique key, so that the database can store them all.

A duplicate can be queued to run after the original job. The database allows each key only once, so a number is appended
to the duplicate's key.
"""

from __future__ import annotations

from typing import Any

_SEPARATOR = "\x1f"


def base_key(key: str) -> str:
    """Return the original unique key, without the number that the store appends when several jobs share the key."""
    return key.partition(_SEPARATOR)[0]


def next_key(key: str) -> str:
    """Return the stored form of a unique key for the next duplicate job, given its stored form for the previous job.

    Jobs with the same unique key can be queued one behind another, but the database allows each value only once. The
    first job stores the plain key. Later jobs add the suffix 1, 2 and so on.
    """
    base, _, nth = key.partition(_SEPARATOR)
    return f"{base}{_SEPARATOR}{int(nth or 0) + 1:09}"


def key_range(task: str, key: str) -> dict[str, Any]:
    """Return the SQL parameters that select all jobs with this unique key.

    When several jobs share a unique key, the later ones are stored with a number appended to the key. The parameters
    describe a range of keys, so that those jobs match too.
    """
    return {"task": task, "key": key, "key_end": f"{key} "}
