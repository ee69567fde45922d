"""Build jobs from the rows of the inbox table. This module does no I/O.

A program without a Relet client enqueues a job by inserting a row into that table with SQL.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, cast

import msgspec

from relet.app.new_jobs import build_job_by_name
from relet.app.tasks.options import CallOptions
from relet.app.tasks.task import AnyTask
from relet.codec import (
    MAX_BYTES,
    MAX_INT,
    NOTHING_WRITTEN,
    SIZE_ADVICE,
    Codec,
    decode_hook,
    decoder_type,
    encode_by_name,
    is_oversized,
    json_form,
    parse_json,
    refuse,
    shape_of,
    with_quoted_decimals,
)
from relet.errors import PayloadError, UsageError
from relet.formats.suggest import nearest
from relet.formats.textsafe import describe
from relet.job.job import NewJob
from relet.job.newer_code import unknown_in_arguments
from relet.runtime.clock import Clock, Ids
from relet.store.port.inbox import InboxRejection, InboxRow

UNREADABLE_ARGS = "unreadable_args"
"""The argument name under which an `args` column that is not a JSON object is kept: `{"unreadable_args": raw_text}`.

The job fails permanently. A retry also fails, because no task accepts this argument. That is safer than silently
running the task with default arguments.
"""
_NOT_OPTIONS = ("task", "args", "by_name")
_MAX_OPTIONS_SHOWN = 2000
_MAX_KEY_ARGUMENT_BYTES = 4096


class InboxJobs:
    """Converts rows of the inbox table to jobs. Programs insert such rows to enqueue jobs with plain SQL.

    Each row is validated in the same way as a call of `app.enqueue_by_name`, except that an argument which may come
    from newer code is kept. This class implements the protocol `InboxJobBuilder`.
    """

    def __init__(self, tasks: Mapping[str, AnyTask], ids: Ids, clock: Clock) -> None:
        self._tasks = tasks
        self._ids = ids
        self._clock = clock

    @property
    def task_names(self) -> list[str]:
        return list(self._tasks)

    def build(self, row: InboxRow) -> NewJob:
        task = self._tasks[row.task]
        arguments = _parse_object(row.args, "args", task._codec.max_bytes)
        options = _parse_options(row, self._clock.now())
        try:
            return build_job_by_name(task, task.name, arguments, options, self._ids.job, task.app._hash_key)
        except PayloadError:
            if (job := self._build_for_newer_code(task.options(**options), arguments)) is None:
                raise
            return job

    def _build_for_newer_code(self, task: AnyTask, arguments: Mapping[str, Any]) -> NewJob | None:
        """Build a job that keeps an argument, field or enum value which this worker's code does not know.

        The job then waits for a worker with newer code, like any other. Return None if the arguments are invalid in
        another way, or lack a value for one of the job's keys. A job that was stored without its keys would also run
        without them.
        """
        encoded = encode_by_name(arguments, task=task.name, max_bytes=task._codec.max_bytes)
        if not unknown_in_arguments(task._codec, encoded):
            return None
        try:
            return task._new_job_from_json(self._ids.job(), encoded, lambda: _arguments_for_keys(task._codec, encoded))
        except UsageError:
            return None

    def reject(self, row: InboxRow, error: Exception) -> InboxRejection:
        problem = describe(error).replace(NOTHING_WRITTEN, "").replace("Nothing was enqueued. ", "").strip()
        details = f"Row {row.id} of the inbox could not be enqueued. Its options were: "
        details += _readable(row.options)[:_MAX_OPTIONS_SHOWN] or "none"
        return InboxRejection(self._build_dead_job(row), f"invalid inbox row: {problem}", details)

    def _build_dead_job(self, row: InboxRow) -> NewJob:
        """Build the job that is stored as a dead letter when a program enqueues an invalid row with plain SQL.

        The job keeps as much of the row's data as possible, so that an operator can correct and retry it.
        """
        task = self._tasks[row.task]
        job_id = self._ids.job()
        try:
            arguments, encoded = _arguments_to_keep(task, row.args)
        except (PayloadError, msgspec.DecodeError, ValueError, RecursionError):
            arguments = {UNREADABLE_ARGS: _readable(row.args)}
            encoded = msgspec.json.encode(arguments).decode()
        with suppress(Exception):
            task = task.options(**_parse_options(row, self._clock.now()))
        # Filling in a template such as `unique="order:{order_id}"` fails if `order_id` is missing or invalid.
        # In that case, build the job without such options.
        with suppress(Exception):
            return task._new_job_from_json(job_id, encoded, lambda: arguments)
        return NewJob(job_id, task.name, task._spec.queue, task._spec.priority, encoded, needs=task._spec.needs)


def _arguments_to_keep(task: AnyTask, text: str | bytes | None) -> tuple[dict[str, Any], str]:
    """Return the arguments from which a dead letter's keys are built, and the JSON that it stores.

    Oversized arguments are stored as they are, and only their short members are parsed.
    """
    if text is None or not is_oversized(text, task._codec.max_bytes):
        arguments = _parse_object(text, "args", MAX_INT)
        return arguments, encode_by_name(arguments, task=task.name, max_bytes=MAX_INT)
    encoded = (text.decode() if isinstance(text, bytes) else text).strip()
    if "\\u0000" in encoded:
        raise ValueError("PostgreSQL cannot read this JSON")
    members = msgspec.json.decode(encoded, type=dict[str, msgspec.Raw]).items()
    return {name: msgspec.json.decode(raw) for name, raw in members if len(raw) <= _MAX_KEY_ARGUMENT_BYTES}, encoded


def _arguments_for_keys(codec: Codec, encoded: str) -> dict[str, Any]:
    """Decode each argument by its type hint if possible, and otherwise as plain JSON.

    The type matters for keys such as `order="account:{id}"`. For example, a UUID must give the same key in upper case.
    """
    arguments: dict[str, Any] = msgspec.json.decode(encoded)
    for name, raw in msgspec.json.decode(encoded, type=dict[str, msgspec.Raw]).items():
        if parameter := codec.signature.parameters.get(name):
            with suppress(ValueError, msgspec.DecodeError):
                exact = with_quoted_decimals(shape_of(parameter.annotation), bytes(raw).decode())
                arguments[name] = msgspec.json.decode(
                    exact, type=decoder_type(parameter.annotation), dec_hook=decode_hook, strict=False
                )
    return arguments


def _parse_object(text: str | bytes | None, column: str, max_bytes: int = MAX_BYTES) -> dict[str, Any]:
    """Parse a column that holds a JSON object or is null. Raises PayloadError."""
    if text is not None and is_oversized(text, max_bytes):
        advice = SIZE_ADVICE if column == "args" else "shorten it"
        refuse(f"the column {column}", "", f"it is too large, and {max_bytes:,} bytes of JSON is the limit; {advice}")
    value: object = {} if text is None else parse_json(text, f"the column {column}")
    if not isinstance(value, dict):
        raise PayloadError(f'the column {column} must be a JSON object, such as {{"name": "value"}}.', path="")
    return cast("dict[str, Any]", value)


def _parse_options(row: InboxRow, now: int) -> CallOptions:
    """Parse the options of a job that was enqueued by SQL. They are the same as in the HTTP API. Raises UsageError."""
    given = json_form(_parse_object(row.options, "options"))  # `msgspec.convert` needs plain floats.
    if not given:
        return {}
    from relet.operations.jobs import EnqueueJob, enqueue_options  # Imported here because most workers never need it.

    known = [name for name in EnqueueJob.__struct_fields__ if name not in _NOT_OPTIONS]
    if unknown := [name for name in given if name not in known]:
        closest = nearest(unknown[0], known)
        advice = f"Did you mean {closest!r}?" if closest else f"The options are {', '.join(known)}."
        raise UsageError(
            "A job that was inserted by SQL into Relet's inbox table cannot be enqueued. Its column `options` is not "
            f"valid: there is no option {unknown[0]!r}. {advice}"
        )
    # SQLite has no booleans, so its JSON functions write them as numbers.
    if given.get("rerun") in (0, 1):
        given["rerun"] = bool(given["rerun"])
    try:
        params = msgspec.convert(given | {"task": row.task}, EnqueueJob)
    except msgspec.ValidationError as error:
        raise UsageError(f"the column `options` of this row in the inbox table is not valid: {error}") from None
    return cast("CallOptions", enqueue_options(params, now))


def _readable(column: str | bytes | None) -> str:
    """Convert a column's value to text that any database can store, by replacing NUL characters and invalid UTF-8."""
    text = column.decode(errors="replace") if isinstance(column, bytes) else column or ""
    return text.replace("\0", "\ufffd")
