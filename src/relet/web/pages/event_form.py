"""The form with which a user sends the event that a flow is waiting for.

The form is generated from the JSON Schema of the event's value, and the submitted form is parsed back into a value.
Each input is named `value:WIDGET:FIELD`, where WIDGET is the kind of input and FIELD is the value's field. If FIELD is
empty, the input holds the whole value.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from relet.codec import parse_json
from relet.errors import PayloadError
from relet.rules.limits.customer import argument

PREFIX = "value:"
DECISION_FIELDS = ("", "approved", "approve", "accepted", "accept", "ok")
"""If a flow waits for an event with one of these boolean fields, its form shows Approve and Decline buttons.

The empty name stands for an event whose whole value is a boolean.
"""

Schema = Mapping[str, Any]


class Field(NamedTuple):
    """One input of the event form."""

    name: str
    label: str
    widget: str
    """The kind of input: text, integer, number, lines, choice, decision or json."""
    required: bool
    choices: list[tuple[str, str]]
    """The options of a choice, as (JSON value, label)."""


def fields_of(schema: Schema | None) -> list[Field]:
    """Build the form in which a user enters an event's value. Without a JSON schema for it, the form has no inputs."""
    if schema is None:
        return []
    top = _resolved(schema, schema)
    if not top.get("properties"):
        return [_field("", top, required=True)]
    fields = [
        _field(name, _resolved(field_schema, schema), required=name in top.get("required", ()))
        for name, field_schema in top["properties"].items()
    ]
    extra_decisions = [field for field in fields if field.widget == "decision"][1:]
    return [field._replace(widget="choice") if field in extra_decisions else field for field in fields]


def _resolved(schema: Schema, root: Schema) -> Schema:
    """Follow the schema's `$ref`, and drop the null alternative of an optional value."""
    non_null = [option for option in schema.get("anyOf", ()) if option != {"type": "null"}]
    target: Schema = non_null[0] if len(non_null) == 1 else schema
    return root.get("$defs", {}).get(target["$ref"].rpartition("/")[2], {}) if "$ref" in target else target


def _field(name: str, schema: Schema, *, required: bool) -> Field:
    choices = [(json.dumps(option), str(option)) for option in schema.get("enum", ())]
    match schema:
        case {"enum": _}:
            widget = "choice"
        case {"type": "boolean"}:
            widget = "decision" if name in DECISION_FIELDS else "choice"
            choices = [("true", "yes"), ("false", "no")]
        case {"type": "string"}:
            widget = "text"
        case {"type": "integer" | "number"}:
            widget = schema["type"]
        case {"type": "array", "items": {"type": "string"}}:
            # A required list gets a text area with one item per line.
            # An optional list gets a JSON input, since an empty text area would mean [] and not "use the default".
            widget = "lines" if required else "json"
        case _:
            widget = "json"
    return Field(f"{PREFIX}{widget}:{name}", name.replace("_", " ").capitalize() or "Value", widget, required, choices)


def decision_of(value: Any) -> str:
    """Return the word that describes a user's answer to a flow: "approved", "declined" or "answered".

    The first two are used if the event's value is a boolean, or has a boolean field such as `approved`.
    """
    values = (argument(value, [name] if name else []) for name in DECISION_FIELDS)
    return next(("approved" if value else "declined" for value in values if isinstance(value, bool)), "answered")


def parse_event_value(form: Mapping[str, Any]) -> dict[str, Any]:
    """Return `{"value": …}` from the form's event inputs, or `{}` if it has none.

    Empty inputs are omitted from the value. Raises PayloadError for invalid JSON.
    """
    inputs = {name.removeprefix(PREFIX).partition(":"): str(form[name]) for name in form if name.startswith(PREFIX)}
    values = {
        field: _parsed(widget, field, text) for (widget, _, field), text in inputs.items() if text or widget == "lines"
    }
    return {"value": values.get("", values)} if inputs else {}


def _parsed(widget: str, field: str, text: str) -> Any:
    if widget == "text":
        return text
    if widget == "lines":
        return [line.strip() for line in text.splitlines() if line.strip()]
    with suppress(KeyError, ValueError):  # Browsers send numbers as typed, such as 007 or .5, which are not valid JSON.
        return {"integer": int, "number": float}[widget](text)
    subject = field or "the value"
    try:
        return parse_json(text, subject)
    except PayloadError as error:
        error.field = f"{PREFIX}{widget}:{field}"
        error.field_message = str(error).removeprefix(f"{subject}: ")
        raise
