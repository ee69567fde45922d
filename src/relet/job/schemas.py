"""JSON Schemas of a task's arguments and result, for programs in other languages."""

from __future__ import annotations

from typing import Any

import msgspec


def schema_of(hint: Any) -> dict[str, Any]:
    """The JSON Schema (2020-12) of a type. Where none can be made, the empty one, which allows everything."""
    try:
        schema = msgspec.json.schema(hint, schema_hook=_of_class)
    except Exception:  # noqa: BLE001  a user's own classes are asked
        return {}
    if schema.get("$ref") == "#/$defs/Arguments":
        others = schema["$defs"]
        return others.pop("Arguments") | ({"$defs": others} if others else {})
    return schema


def _of_class(kind: Any) -> dict[str, Any]:
    if not hasattr(kind, "model_json_schema"):
        return {"title": kind.__name__}
    # With an id of its own, the references inside a pydantic model lead to its own definitions.
    return {"$id": f"urn:python:{kind.__module__}.{kind.__name__}", **kind.model_json_schema()}
