"""Show a validation error inside the submitted form, using the form's labels and keeping the user's input.

This module edits the HTML of the form's page after rendering, so no template needs code for errors. Regular expressions
are enough for that, because the templates escape every angle bracket and quote in their data.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from html import escape, unescape

from starlette.datastructures import FormData

from relet.formats.redact import redact
from relet.web.auth import CSRF_FIELD
from relet.web.problem import HttpProblem

_FORM = re.compile(r"<form\b.*?</form>", re.DOTALL)
_CONTROL = re.compile(r"<input\b[^>]*>|<(textarea|select)\b.*?</\1>", re.DOTALL)
_LABELLED = re.compile(r'<(?:label|legend)\b[^>]*>(.*?)<(?:input|textarea|select)\b[^>]*? name="([^"]+)"', re.DOTALL)
_OPTION = re.compile(r"<option\b([^>]*)>([^<]*)")
_NAMED_AT_START = re.compile(r"(\w+)(?:: |=| (?=name |['\"]))")
"""Matches the field name at the start of an error message, as in "until: …", "rate='x' …" or "queue name 'x' …"."""
_VARYING_FIELDS = (CSRF_FIELD, "back", "filled", "shown", "as_of")
"""The hidden form fields whose values can differ each time a page is rendered.

To show an error in a submitted form, Relet renders the page again and finds the form by its hidden fields. That
comparison ignores these fields.
"""

_FIELD_ALIASES = {
    "arguments": ("edited", "args"),
    "budget": ("amount",),
    "address": ("url",),
    "webhook": ("name",),
    "tz": ("zone",),
}
"""Maps a word in an error message, such as "address", to the form fields that it may refer to, such as `url`."""
_REWORDED = {
    "would not stop any job": ("queue", "choose the queue that this budget pauses."),
    "missing required field `events`": ("events", "tick at least one event."),
    "To snooze jobs, give due": ("due", 'enter a time, a duration such as 2h, or "now".'),
}
"""Maps a technical phrase in an error message to the form field concerned and a friendlier text to show there."""


def with_refusal(page: str, action: str, submitted: FormData, problem: HttpProblem) -> str | None:
    """Insert the user's input and an error message into the submitted form, and return the page's new HTML.

    `page` is the freshly rendered page that contains the form. The form is the one whose `action` attribute ends with
    `action`. Returns None if the page has no such form.
    """
    forms = [
        form
        for form in _FORM.finditer(page)
        if re.search(f'action="[^"]*{re.escape(action)}"', form[0]) and _is_submitted_form(form[0], submitted)
    ]
    form = min(forms, key=lambda form: len(_field_names(form[0]) ^ {*submitted}), default=None)
    if form is None or not (labels := _labels(form[0])):
        return None
    field, message = _reword(problem, labels, submitted)
    filled = _CONTROL.sub(lambda control: _fill(control[0], submitted), form[0])
    return _expand_details(page[: form.start()]) + _insert_error(filled, field, message) + page[form.end() :]


def _attributes(tag: str) -> dict[str, str]:
    return {name: unescape(value) for name, value in re.findall(r'([\w-]+)="([^"]*)"', tag.partition(">")[0])}


def _controls(form: str) -> list[dict[str, str]]:
    return [control for tag in _CONTROL.finditer(form) if "name" in (control := _attributes(tag[0]))]


def _field_names(form: str) -> set[str]:
    return {control["name"] for control in _controls(form)}


def _is_submitted_form(form: str, submitted: FormData) -> bool:
    """Return whether this form on the page is the one that was submitted, judging by its hidden fields."""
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
    """Return the form field that an error is about, if known, and the message to show in the form."""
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
    """Split an error message into the API name of the invalid field and an explanation without that name."""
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
    # Of the hidden fields, restore only the one named "shown".
    # That field holds the job's arguments as the user first saw them, which are needed to detect edits.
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


def _insert_error(form: str, field: str, message: str) -> str:
    """Insert the error message into the form, and focus the invalid field, or else the message."""
    focus = "" if field else ' tabindex="-1" autofocus'
    alert = f'<p class="refusal" id="refusal" role="alert"{focus}>{escape(message, quote=False)}</p>'
    name = f' name="{escape(field)}"'
    form = form.replace(name, f'{name} aria-invalid="true" aria-describedby="refusal" autofocus', 1)
    # In a bulk-action form, show the error next to the buttons, because they are always visible.
    end = form.rindex("</div>" if 'class="bulk"' in form else "</form>")
    return form[:end] + alert + form[end:]


def _expand_details(before: str) -> str:
    """Expand the collapsed `<details>` elements around a position in a page, so that the user can see what is there.

    `before` is the page's HTML up to that position. It is returned with `open` added to each unclosed `<details>` tag.
    """
    unclosed: list[int] = []
    for tag in re.finditer(r"<(/?)details\b", before):
        unclosed = unclosed[:-1] if tag[1] else [*unclosed, tag.end()]
    for position in reversed(unclosed):
        before = f"{before[:position]} open{before[position:]}"
    return before
