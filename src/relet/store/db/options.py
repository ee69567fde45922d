"""Edit the stored options of a job. Every edit goes through `with_changes`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from relet.job.job import Options, TimeLimits, decode_options, options_of

_DEFAULTS = asdict(Options())


def with_changes(text: str | None, changes: Mapping[str, Any]) -> str | None:
    """Return a job's options JSON with new values for some fields. None or the default value removes a field.

    Fields from a newer version of Relet are preserved, which decoding to `Options` would drop. Unreadable JSON is
    returned unchanged, so that the worker that runs the job reports it.
    """
    try:
        decode_options(text)
        fields = msgspec.json.decode(text or "{}", type=dict[str, Any])
    except msgspec.MsgspecError:
        return text
    for name, value in changes.items():
        if value is None or value == _DEFAULTS[name]:
            fields.pop(name, None)
        else:
            fields[name] = value
    return msgspec.json.encode(fields).decode() if fields else None


def changes_between(old: Options, new: Options) -> dict[str, Any]:
    """Return the fields of `new` that differ from those of `old`."""
    return {name: value for name, value in asdict(new).items() if value != getattr(old, name)}


def with_false_start(text: str | None) -> str | None:
    """Return a job's options JSON with one more false start, which is a claim that did not start the job."""
    return with_changes(text, {"false_starts": options_of(text).false_starts + 1})


def without_time_limits(text: str | None, us: int) -> str | None:
    """Return a job's options JSON, changed so that a postponement or retry by an operator does not expire the job.

    An expiry or deadline is removed if it falls within `us` microseconds of the enqueue. For example, a job that
    expires after one hour and is postponed by two loses its expiry.

    The task may also have a default expiry or deadline, which only workers know. `us` is saved in the options, so that
    they can apply the same rule. Unreadable JSON is returned unchanged.
    """
    stored = options_of(text)
    options = replace(stored, lifted_us=max(us, stored.lifted_us or 0))
    # An expiry or deadline within `lifted_us` is stored in the `original_*` fields, which workers do not enforce.
    if options.bound(options.expires_us, None) is None:
        expires_us = options.original_expires_us or options.expires_us
        options = replace(options, expires_us=None, original_expires_us=expires_us)
    if options.bound(options.deadline_us, None) is None:
        deadline_us = options.original_deadline_us or options.deadline_us
        options = replace(options, deadline_us=None, original_deadline_us=deadline_us)
    return with_changes(text, changes_between(stored, options))


def with_time_limits(text: str | None, limits: TimeLimits) -> str | None:
    """Restore a job's expiry and deadline from `limits`, and return the job's updated options as JSON.

    This reverses `without_time_limits`. If the job has gained a new expiry or deadline since then, the new value is
    kept. That can happen when a duplicate of the job is enqueued.
    """
    options = options_of(text)
    if options.time_limits == limits:
        return text
    expires_us = limits.expires_us if options.expires_us is None else options.expires_us
    deadline_us = limits.deadline_us if options.deadline_us is None else options.deadline_us
    return with_changes(text, {"expires_us": expires_us, "deadline_us": deadline_us, "lifted_us": limits.lifted_us})
