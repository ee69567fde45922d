"""Refuse an answer that a waiting flow does not accept, so that its form keeps the user's input.

The rules in the wait's JSON Schema are checked before the event is emitted. Other rules, such as a `__post_init__`, exist
only in the flow's code, so the request then waits briefly for a worker to run it.
"""

from __future__ import annotations

import asyncio
import operator
import re
from collections.abc import Callable, Mapping
from datetime import date, datetime, time
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from relet.errors import ReletError, UsageError
from relet.formats.field_errors import field_error
from relet.job.state import State
from relet.operations.selection import require_job
from relet.operations.visitor import Visitor
from relet.web.pages.flows import Field, fields_of, parse_event_value, waits_of_form
from relet.web.pages.layout import Layout
from relet.web.pages.page import PageRequest
from relet.web.problem import HttpProblem

VERDICT_POLLS = 20
POLL_INTERVAL_S = 0.1

_RULES: Mapping[str, tuple[Callable[[Any, Any], object], str]] = {
    "minimum": (operator.ge, "enter at least {}."),
    "maximum": (operator.le, "enter at most {}."),
    "exclusiveMinimum": (operator.gt, "enter more than {}."),
    "exclusiveMaximum": (operator.lt, "enter less than {}."),
    "minLength": (lambda text, limit: len(text) >= limit, "enter at least {} characters."),
    "maxLength": (lambda text, limit: len(text) <= limit, "enter at most {} characters."),
    "minItems": (lambda items, limit: len(items) >= limit, "enter at least {} lines."),
    "maxItems": (lambda items, limit: len(items) <= limit, "enter at most {} lines."),
    "pattern": (lambda text, pattern: bool(re.search(str(pattern), str(text))), "enter a text that matches {}."),
}
"""The check and the advice for each keyword of JSON Schema."""
_FORMATS: Mapping[str, type] = {"date": date, "date-time": datetime, "time": time, "uuid": UUID}


class Progress(NamedTuple):
    """How far a flow has got with the wait that a form answers."""

    finished_runs: int
    rejections: int


def check_answer(form: Mapping[str, Any], request: PageRequest) -> Progress | None:
    """Raise UsageError if an input breaks a rule of the wait's schema.

    Return the flow's progress for `await_verdict`, or None if no verdict can be expected soon.
    """
    waits = waits_of_form(form, request)
    fields = fields_of(waits[-1].expects) if waits else []
    for field in fields:
        if form.get(field.name) and (advice := _advice(field, form[field.name])):
            raise field_error(field.name, f"{advice} Nothing was sent.", prefix=f"{field.label}: ")
    has_workers = request.may("workers.list") and request.read("workers.list").workers
    return _progress(form, request) if fields and has_workers else None


async def await_verdict(layout: Layout, visitor: Visitor, form: Mapping[str, Any], before: Progress) -> None:
    """Wait up to two seconds for the flow's next run. Raises UsageError if that run rejects the answer."""
    for _ in range(VERDICT_POLLS):
        await asyncio.sleep(POLL_INTERVAL_S)
        try:
            progress = await layout.read(visitor, partial(_progress, form))
        except (HttpProblem, ReletError):  # The answer has been sent, so an error here would mislead the user.
            return
        if progress.rejections > before.rejections:
            raise UsageError("The flow rejected this answer, and still waits for another.")
        if progress.finished_runs > before.finished_runs:
            return


def _progress(form: Mapping[str, Any], request: PageRequest) -> Progress:
    job = require_job(request.call.store, form["flow"])
    waits = waits_of_form(form, request)
    finished_runs = job.epoch - 1 if job.state is State.RUNNING else job.epoch
    return Progress(finished_runs, sum(step.failed_tries for step in waits))


def _advice(field: Field, text: str) -> str:
    """Return how to correct the text of an input, or "" if it breaks no rule that is known here."""
    value = parse_event_value({field.name: text})["value"]
    if not field.name.endswith(":"):
        (value,) = value.values()
    if kind := _FORMATS.get(field.schema.get("format", "")):
        try:
            msgspec.convert(value, kind)
        except msgspec.ValidationError:
            return f"write it like {field.example}."
    for keyword, (holds, advice) in _RULES.items():
        try:
            if keyword in field.schema and not holds(value, field.schema[keyword]):
                return advice.format(field.schema[keyword])
        except TypeError:
            return "this value has the wrong type."
    return ""
