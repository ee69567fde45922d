"""Generate the OpenAPI 3.1 description of the HTTP API from the definitions of its endpoints."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, cast

import msgspec

from relet.operations.operation import AnyOperation
from relet.operations.perform import MAX_REASON_CHARS
from relet.records.record import OPENAPI_NAMES
from relet.runtime.version import __version__
from relet.web.api import KEY_HEADER, REASON_HEADER, ROOT
from relet.web.perform import KEY_CHARS
from relet.web.problem import MEDIA_TYPE

_REF = "#/components/schemas/{name}"

_PROBLEM = {
    "type": "object",
    "required": ["type", "title", "status", "detail", "instance"],
    "properties": {
        "type": {"type": "string", "description": "The type of the problem, as a URN."},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "detail": {"type": "string", "description": "What happened, what it means for the data, and what to do."},
        "instance": {"type": "string"},
        "errors": {"type": "array", "items": {"type": "object"}},
    },
}


def describe(operations: Sequence[AnyOperation], server: str = "") -> dict[str, Any]:
    """Return the OpenAPI document. `server` is the path at which the site is mounted, without `/api/v1`."""
    types = [kind for operation in operations for kind in (operation.input_type, operation.result_type)]
    _, components = msgspec.json.schema_components(types, ref_template=_REF)
    paths: dict[str, dict[str, Any]] = {}
    for operation in operations:
        paths.setdefault(operation.path, {})[operation.method.lower()] = _operation(operation, components)
    document = _with_published_names(
        {
            "openapi": "3.1.0",
            "info": {
                "title": "Relet",
                "version": __version__,
                "description": "Background jobs under a lease: inspect, enqueue and manage.",
            },
            "servers": servers_at(server),
            "security": [{"token": []}],
            "tags": [{"name": noun} for noun in dict.fromkeys(operation.noun for operation in operations)],
            "paths": paths,
            "components": {
                "schemas": {**components, "Problem": _PROBLEM},
                "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            },
        }
    )
    _open_free_form_objects(document)
    return document


def servers_at(root_path: str) -> list[dict[str, str]]:
    """Return the document's field `servers` for a site that is mounted at this path."""
    return [{"url": root_path + ROOT}]


def _open_free_form_objects(node: Any) -> None:
    """Add `additionalProperties: true` to every object schema that declares no properties.

    That is already the default in JSON Schema. Without it, however, client generators such as openapi-typescript type
    the object as empty.
    """
    if isinstance(node, dict):
        schema = cast("dict[str, Any]", node)
        if schema.get("type") == "object" and "properties" not in schema:
            schema.setdefault("additionalProperties", True)
        node = list(schema.values())
    for child in cast("list[Any]", node) if isinstance(node, list) else ():
        _open_free_form_objects(child)


def _with_published_names(document: dict[str, Any]) -> dict[str, Any]:
    """Rename the document's schemas from their class names to their published names in `OPENAPI_NAMES`."""
    schemas = document["components"]["schemas"]
    text = msgspec.json.encode(document).decode()
    # The schema "DeadCounts" is published as "DeadStats", which is also the class name of another schema.
    # Go in reverse order, so that the other schema is renamed first.
    for name, published_name in reversed(OPENAPI_NAMES.items()):
        if name in schemas:
            text = text.replace(_REF.format(name=name) + '"', _REF.format(name=published_name) + '"')
            text = text.replace(f'"{name}":{{', f'"{published_name}":{{')
    return msgspec.json.decode(text)


def _operation(operation: AnyOperation, components: Mapping[str, Any]) -> dict[str, Any]:
    summary, _, rest = operation.description.partition("\n\n")
    return {
        "operationId": operation.name,
        "tags": [operation.noun],
        "summary": " ".join(summary.split()),
        "description": f"{rest}\n\nRequires the role {operation.role.word}.".strip(),
        "parameters": [*_parameters(operation, components), *_headers(operation)],
        **_request_body(operation, components),
        "responses": _responses(operation),
    }


def _fields(operation: AnyOperation, components: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    schema = components[operation.input_type.__name__]
    return schema.get("properties", {}), schema.get("required", [])


def _parameters(operation: AnyOperation, components: Mapping[str, Any]) -> Iterable[dict[str, Any]]:
    properties, required = _fields(operation, components)
    for name in operation.path_params:
        yield {"name": name, "in": "path", "required": True, "schema": properties[name]}
    if not operation.changes:
        for name, schema in properties.items():
            if name not in operation.path_params:
                yield {"name": name, "in": "query", "required": name in required, "schema": schema}


def _headers(operation: AnyOperation) -> Iterable[dict[str, Any]]:
    # Requests of remote workers need no idempotency key and are not audited.
    if operation.changes and operation.noun != "turns":
        yield _header(
            KEY_HEADER, "A repeated request with the same key runs once and gets the same response.", KEY_CHARS
        )
        yield _header(REASON_HEADER, "The reason for the change, for the audit log.", MAX_REASON_CHARS)


def _header(name: str, description: str, max_length: int) -> dict[str, Any]:
    schema = {"type": "string", "maxLength": max_length}
    return {"name": name, "in": "header", "required": False, "description": description, "schema": schema}


def _request_body(operation: AnyOperation, components: Mapping[str, Any]) -> dict[str, Any]:
    properties, required = _fields(operation, components)
    body_fields = {name: schema for name, schema in properties.items() if name not in operation.path_params}
    if not operation.changes or not body_fields:
        return {}
    required_in_body = [name for name in required if name in body_fields]
    schema = {"type": "object", "properties": body_fields, "required": required_in_body, "additionalProperties": False}
    return {"requestBody": {"required": bool(required_in_body), "content": {"application/json": {"schema": schema}}}}


def _responses(operation: AnyOperation) -> dict[str, Any]:
    (schema,), _ = msgspec.json.schema_components([operation.result_type], ref_template=_REF)
    problem = {
        "description": "An error.",
        "content": {MEDIA_TYPE: {"schema": {"$ref": "#/components/schemas/Problem"}}},
    }
    return {
        str(operation.status): {"description": "Success.", "content": {"application/json": {"schema": schema}}},
        **{str(status): problem for status in (400, 401, 403, 404, 409, 413, 415, 422, 429, 503)},
    }
