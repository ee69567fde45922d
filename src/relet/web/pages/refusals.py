"""Show a refusal inside the form that caused it, with the form's own labels and with everything that was typed.

The form's page is rendered again, and its HTML is edited here, so no template needs code for errors. Regular
expressions are enough for that, because the templates escape every angle bracket and quote in their data.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from html import escape, unescape

from starlette.datastructures import FormData

from relet.job.redact import redact
from relet.web.auth import CSRF_FIELD
from relet.web.problem import HttpProblem

_FORM = re.compile(r"<form\b.*?</form>", re.DOTALL)
_CONTROL = re.compile(r"<input\b[^>]*>|<(textarea|select)\b.*?</\1>", re.DOTALL)
_LABELLED = re.compile(r'<(?:label|legend)\b[^>]*>(.*?)<(?:input|textarea|select)\b[^>]*? name="([^"]+)"', re.DOTALL)
_OPTION = re.compile(r"<option\b([^>]*)>([^<]*)")
_NAMED_AT_START = re.compile(r"(\w+)(?:: |=| (?=name |['\"]))")
"""Matches the field with which a message begins, as in "until: …", "rate='x' …" or "queue name 'x' …"."""
_VARYING_FIELDS = (CSRF_FIELD, "back", "filled", "shown", "as_of")
"""The hidden fields that do not identify a form, because they may differ each time its page is rendered."""

_FIELD_ALIASES = {
    "arguments": ("edited", "args"),
    "budget": ("amount",),
    "address": ("url",),
    "webhook": ("name",),
    "tz": ("zone",),
}
"""The words with which messages refer to fields of other names."""
_REWORDED = {
    "would not stop any job": ("queue", "choose the queue that this budget pauses."),
    "missing required field `events`": ("events", "tick at least one event."),
    "give due, which is a required field": ("due", 'enter a time, a duration such as 2h, or "now".'),
}
"""Parts of messages that are written for programmers, each with its field and with the text to show in a form."""


def with_refusal(page: str, action: str, submitted: FormData, problem: HttpProblem) -> str | None:
    """Return the page with the submitted form filled in and marked, or None if it has no such form to correct.

    `action` is the end of the path to which the form is sent.
    """
    forms = [
        form
        for form in _FORM.finditer(page)
        if re.search(f'action="[^"]*{re.escape(action)}"', form[0]) and _fits(form[0], submitted)
    ]
    form = min(forms, key=lambda form: len(_field_names(form[0]) ^ {*submitted}), default=None)
    if form is None or not (labels := _labels(form[0])):
        return None
    field, message = _reword(problem, labels, submitted)
    filled = _CONTROL.sub(lambda control: _fill(control[0], submitted), form[0])
    return _unfold(page[: form.start()]) + _mark(filled, field, message) + page[form.end() :]


def _attributes(tag: str) -> dict[str, str]:
    return {name: unescape(value) for name, value in re.findall(r'([\w-]+)="([^"]*)"', tag.partition(">")[0])}


def _controls(form: str) -> list[dict[str, str]]:
    return [control for tag in _CONTROL.finditer(form) if "name" in (control := _attributes(tag[0]))]


def _field_names(form: str) -> set[str]:
    return {control["name"] for control in _controls(form)}


def _fits(form: str, submitted: FormData) -> bool:
    """Return whether the form is about the same object as the submission, judging by its hidden fields."""
    return all(
        control["value"] in submitted.getlist(control["name"])
        for control in _controls(form)
        if control.get("type") == "hidden" and control["name"] in submitted and control["name"] not in _VARYING_FIELDS
    )


def _labels(form: str) -> dict[str, str]:
    """Return the label of each visible field, without remarks such as "(optional)"."""
    labels = {field["name"]: field.get("aria-label", "") for field in _controls(form) if field.get("type") != "hidden"}
    for text, name in reversed(_LABELLED.findall(form)):
        labels[unescape(name)] = re.split(r",| \(", unescape(re.sub(r"<[^>]*>", "", text)))[0].strip()
    return labels


def _reword(problem: HttpProblem, labels: Mapping[str, str], submitted: FormData) -> tuple[str, str]:
    """Return the field that a refusal is about, which may be unknown, and the message to show in the form."""
    message = redact(problem.detail)
    name, text = _explain(problem, message)
    names = (name, *_FIELD_ALIASES.get(name, ()))
    field = next((field for field in labels if field.rpartition(":")[2] in names), None)
    if field is None:
        text = message
        quoted = (field for field in labels if submitted.get(field) and repr(str(submitted[field]).strip()) in message)
        field = next(quoted, "")
    return field, f"{labels[field]}: {text}" if labels.get(field) else message


def _explain(problem: HttpProblem, message: str) -> tuple[str, str]:
    """Split a refusal into the name of the field in the API, and a text that does not repeat that name."""
    for part, reworded in _REWORDED.items():
        if part in message:
            return reworded
    if missing := re.search(r"missing required field `(\w+)`", message):
        return missing[1], "fill in this field."
    for error in problem.more.get("errors", ()):
        return error["field"], _type_advice(error["detail"])
    if problem.kind == "payload" and not message.partition(":")[0].isidentifier():
        return "arguments", message
    named = _NAMED_AT_START.match(message)
    return (named[1], message[named.end() :]) if named else ("", message)


def _type_advice(detail: str) -> str:
    if longest := re.search(r"length <= (\d+)", detail):
        return f"enter at most {int(longest[1]):,} characters."
    return "enter a whole number." if detail.startswith("Expected `int") else "this value is not valid."


def _fill(control: str, submitted: FormData) -> str:
    """Return the HTML of an input, a text area or a select with the value that was submitted."""
    attributes = _attributes(control)
    values = [str(value) for value in submitted.getlist(attributes.get("name", ""))]
    # `shown` holds the arguments that the user's edits are compared with, so it must stay as the user saw it.
    if not values or (attributes.get("type") == "hidden" and attributes["name"] != "shown"):
        return control
    if control.startswith("<textarea"):
        return f"{control.partition('>')[0]}>{escape(values[0])}</textarea>"
    if control.startswith("<select"):
        return _OPTION.sub(lambda option: _select(option, values[0]), control)
    if attributes.get("type") == "checkbox":
        return f"{control[:-1]} checked>" if attributes["value"] in values else control
    return re.sub(r' value="[^"]*"', "", control[:-1]) + f' value="{escape(values[0])}">'


def _select(option: re.Match[str], value: str) -> str:
    is_chosen = _attributes(option[1]).get("value", unescape(option[2])) == value
    return f"<option{option[1].removesuffix(' selected')}{' selected' if is_chosen else ''}>{option[2]}"


def _mark(form: str, field: str, message: str) -> str:
    """Add the message to the form, and move the keyboard focus to the refused field or else to the message."""
    focus = "" if field else ' tabindex="-1" autofocus'
    alert = f'<p class="refusal" id="refusal" role="alert"{focus}>{escape(message, quote=False)}</p>'
    name = f' name="{escape(field)}"'
    form = form.replace(name, f'{name} aria-invalid="true" aria-describedby="refusal" autofocus', 1)
    # A list's form ends with a bar of actions that stays on the screen, so the message belongs into that bar.
    end = form.rindex("</div>" if 'class="bulk"' in form else "</form>")
    return form[:end] + alert + form[end:]


def _unfold(before: str) -> str:
    """Open the `details` elements that are not closed by the end of this HTML."""
    unclosed: list[int] = []
    for tag in re.finditer(r"<(/?)details\b", before):
        unclosed = unclosed[:-1] if tag[1] else [*unclosed, tag.end()]
    for position in reversed(unclosed):
        before = f"{before[:position]} open{before[position:]}"
    return before
