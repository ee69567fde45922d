"""Change the arguments of a job before it is run again."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from functools import partial
from typing import Any, Protocol, cast

import msgspec

from relet.codec import Codec, encode_by_name, parse_argument_text, stored_arguments
from relet.errors import PayloadError, Refused, UsageError
from relet.formats.envelope import require_decrypted
from relet.formats.hidden_argument import HIDDEN_ARGUMENT, refuse_edited_preview
from relet.job.job import options_of
from relet.operations.operation import Invocation, Name
from relet.records.record import decode_object
from relet.store.jobs.deletion import link_correction

_KEY_OPTIONS = ("unique", "order", "gates", "fair")
"""The options that are computed from a job's arguments: its unique key, order key, keys of limits, and tenant."""


class NewArguments(Protocol):
    """The input fields that describe changes to a job's arguments."""

    patch: dict[str, Any]
    """New argument values, by name."""
    words: dict[str, str]
    """New argument values, by name, as the text that was typed on a command line.

    Each text is parsed as JSON if possible, unless its parameter has the type `str`.
    """
    unset: list[Name]
    """Names of arguments to remove."""


def changes_arguments(changes: NewArguments) -> bool:
    """Return whether the request sets or removes any of the job's arguments."""
    return bool(changes.patch or changes.words or changes.unset)


def encode_arguments(call: Invocation, task: str, arguments: Mapping[str, Any]) -> str:
    """Encode named arguments, validating them against the task's type hints if its code is loaded.

    An argument stays as it was given if validation drops one of its fields, as a pydantic model with `extra="ignore"`
    does. During a deploy, the worker that runs the job may know that field.

    Raises PayloadError.
    """
    if HIDDEN_ARGUMENT in arguments:
        refuse_edited_preview(encode_by_name(arguments, task=task, max_bytes=sys.maxsize))
    declared = call.app.tasks.get(task)
    if declared is None:
        return encode_by_name(arguments, task=task, max_bytes=call.app.settings.max_payload_bytes)
    codec = declared._codec
    encoded = codec.encode_named(arguments)
    validated = stored_arguments(encoded)
    given = stored_arguments(encode_by_name(arguments, task=task, max_bytes=codec.max_bytes))
    kept = {name: value for name, value in given.items() if _has_lost_field(value, validated.get(name))}
    return encode_by_name(validated | kept, task=task, max_bytes=codec.max_bytes) if kept else encoded


def _has_lost_field(before: Any, after: Any) -> bool:
    """Return whether the JSON value `before` has a key, at any depth, that `after` lacks."""
    if isinstance(before, dict) and isinstance(after, dict):
        members = cast("dict[str, Any]", before).items()
        return any(key not in after or _has_lost_field(member, after[key]) for key, member in members)
    if isinstance(before, list) and isinstance(after, list):
        return any(map(_has_lost_field, cast("list[Any]", before), cast("list[Any]", after)))
    return False


def apply_argument_changes(call: Invocation, task: str, stored: str, changes: NewArguments) -> str:
    """Apply `changes` to a job's stored arguments, and return the new arguments as JSON.

    Raises PayloadError if the new arguments are invalid. Raises Refused if the stored arguments cannot be read, or if
    `changes` removes an argument that the job does not have.
    """
    current = _decode_raw(require_decrypted(stored, "The arguments"))
    if missing := [name for name in changes.unset if name not in current]:
        raise Refused(
            f"The job has no argument {missing[0]!r}, so it was not changed. "
            f"Its arguments are: {', '.join(current) or 'none'}."
        )
    declared = call.app.tasks.get(task)
    signature = None if declared is None else declared._codec.signature
    typed = {name: parse_argument_text(text, name, signature) for name, text in changes.words.items()}
    return encode_arguments(
        call, task, {name: current[name] for name in current if name not in changes.unset} | typed | changes.patch
    )


def replace_arguments(call: Invocation, task: str, stored: str, arguments: Mapping[str, Any]) -> str:
    """Encode a whole new set of arguments for a job. The job keeps the hidden argument of its adapter."""
    hidden = decode_object(stored).get(HIDDEN_ARGUMENT)
    return encode_arguments(call, task, arguments if hidden is None else {**arguments, HIDDEN_ARGUMENT: hidden})


def retry_with(call: Invocation, job_id: bytes, args: str, *, dependents: bool) -> bool:
    """Retry a dead job with new arguments. Returns False if the job is not dead, and raises UniqueConflict."""
    keys = _changed_keys(call, job_id, args)
    record_correction(call, job_id)
    return call.store.retry_dead(job_id, args, call.by, keys, dependents=dependents)


def record_correction(call: Invocation, job_id: bytes) -> None:
    """Link a job to this call's audit entry, so that deleting the job erases the arguments in that entry."""
    if (entry_id := call.audit.entry_id) is not None:
        keep_us = call.store.longest_retention(call.app.settings.keep_audit_us).audit_us
        call.store.write_values(partial(link_correction, job_id, entry_id, keep_us))


def _changed_keys(call: Invocation, job_id: bytes, args: str) -> dict[str, Any]:
    """Return the options that change with a job's arguments, as {option name: new value}.

    For example, a task has `order="account:{account}"`, and the retry corrects `account`. With its old order key, the
    job would run beside the other jobs of its new account.

    A key changes only if it came from the task's template, and not from the caller. The result is empty if this process
    has not loaded the task.
    """
    row = call.store.insights.job(job_id)
    task = None if row is None else call.app.tasks.get(row.task)
    if row is None or task is None:
        return {}
    stored = options_of(row.options)
    task = task._with_customer_of(stored)
    try:
        arguments = _decode_arguments(task._codec, args)
        new = task._new_job_from_json(job_id, args, lambda: arguments).options
        # An invalid row that was inserted by SQL has no keys if it lacks an argument that a template needs.
        if not any(getattr(stored, name) for name in _KEY_OPTIONS) and not _fills_templates(task, job_id, row.args):
            return {name: getattr(new, name) for name in (*_KEY_OPTIONS, "order_continues") if getattr(new, name)}
        # The job may be older than a parameter that the task's templates now use.
        old = task._new_job_from_json(
            job_id, row.args, lambda: arguments | _decode_arguments(task._codec, row.args)
        ).options
    except (UsageError, Refused):
        return {}
    return {
        name: getattr(new, name)
        for name in _KEY_OPTIONS
        if getattr(stored, name) == getattr(old, name) != getattr(new, name)
    }


def _fills_templates(task: Any, job_id: bytes, args: str) -> bool:
    """Return whether these arguments are enough to compute all of the task's keys."""
    try:
        task._new_job_from_json(job_id, args, lambda: _decode_arguments(task._codec, args))
    except (UsageError, Refused):
        return False
    return True


def _decode_arguments(codec: Codec, text: str) -> dict[str, Any]:
    """Decode a job's stored arguments into a dict by parameter name.

    If they no longer match the task's signature, which may be why the job failed, return the raw JSON values instead.
    """
    try:
        return codec.arguments(text)
    except PayloadError:
        return _decode_raw(text)


def _decode_raw(text: str) -> dict[str, Any]:
    try:
        return stored_arguments(text or "{}")
    except (msgspec.DecodeError, RecursionError):
        raise Refused(
            "The job's stored arguments cannot be read, so the job was not changed. "
            "Pass a complete set of new arguments instead."
        ) from None
