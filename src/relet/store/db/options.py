"""Decode and adjust the stored options of a job."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import replace

from relet.job.job import Options, TimeLimits, decode_options, encode_options, options_of


def with_false_start(text: str | None) -> str | None:
    """Return a job's options JSON with its count of false starts increased by one.

    A false start means that a worker claimed the job but did not start it. Fields from a newer version of Relet are
    preserved. Unreadable JSON is returned unchanged.
    """
    try:
        count = decode_options(text).false_starts
        fields = msgspec.json.decode(text or "{}", type=dict[str, Any])
    except msgspec.MsgspecError:
        return text
    return msgspec.json.encode(fields | {"false_starts": count + 1}).decode()


def without_time_limits(text: str | None, us: int) -> str | None:
    """Return a job's options JSON without an expiry or deadline that is due within `us` microseconds of its enqueue.

    The task's definition may have such time limits too. `us` is therefore saved in the options, so that the worker also
    ignores those. Unreadable JSON is returned unchanged.
    """
    options = options_of(text)
    if text is not None and options == Options():
        return text
    options = replace(options, lifted_us=max(us, options.lifted_us or 0))
    expires_us = None if options.bound(options.expires_us, None) is None else options.expires_us
    deadline_us = None if options.bound(options.deadline_us, None) is None else options.deadline_us
    return encode_options(replace(options, expires_us=expires_us, deadline_us=deadline_us))


def with_time_limits(text: str | None, limits: TimeLimits) -> str | None:
    """Return a job's options JSON with its earlier expiry and deadline (`limits`) restored.

    This reverses `without_time_limits`. An expiry or deadline that the job has now is kept, because a duplicate enqueue
    may have extended it in the meantime.
    """
    options = options_of(text)
    if options.time_limits == limits:
        return text
    expires_us = limits.expires_us if options.expires_us is None else options.expires_us
    deadline_us = limits.deadline_us if options.deadline_us is None else options.deadline_us
    return encode_options(replace(options, expires_us=expires_us, deadline_us=deadline_us, lifted_us=limits.lifted_us))
