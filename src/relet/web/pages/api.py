"""The page that documents the HTTP API, generated from its OpenAPI description."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any, NamedTuple

from relet.operations.registry import OPERATIONS
from relet.web.api import ROOT
from relet.web.openapi import describe
from relet.web.pages.page import Page, PageData, PageRequest


class EndpointField(NamedTuple):
    name: str
    location: str
    kind: str
    required: bool
    description: str


class Endpoint(NamedTuple):
    name: str
    method: str
    path: str
    role: str
    summary: str
    details: str
    fields: tuple[EndpointField, ...]
    allowed: bool


@cache
def _document() -> Mapping[str, Any]:
    return describe(OPERATIONS)


def load_page(request: PageRequest) -> PageData:
    """Return all endpoints, grouped by resource."""
    document = _document()
    subjects: dict[str, list[Endpoint]] = {}
    for operation in OPERATIONS:
        described = document["paths"][operation.path][operation.method.lower()]
        summary, _, details = operation.description.replace("`", "").partition("\n\n")
        fields = tuple(_fields(described))
        allowed = request.call.visitor.may(operation.name, operation.role)
        subjects.setdefault(operation.noun, []).append(
            Endpoint(
                operation.name,
                operation.method,
                ROOT + operation.path,
                operation.role.word,
                summary,
                details,
                fields,
                allowed,
            )
        )
    return {"subjects": subjects, "count": len(OPERATIONS)}


def _fields(operation: Mapping[str, Any]) -> Iterable[EndpointField]:
    for parameter in operation["parameters"]:
        if parameter["in"] != "header":
            yield EndpointField(
                parameter["name"],
                parameter["in"],
                _type_text(parameter["schema"]),
                parameter["required"],
                parameter["schema"].get("description", ""),
            )
    body = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
    for name, schema in body.get("properties", {}).items():
        yield EndpointField(name, "body", _type_text(schema), name in body["required"], schema.get("description", ""))


def _type_text(schema: Mapping[str, Any]) -> str:
    """Describe a JSON Schema type in words: "text", "number or text", "one of a, b"."""
    if "$ref" in schema:
        return str(schema["$ref"]).rpartition("/")[2].lower()
    if "enum" in schema:
        return "one of " + ", ".join(str(option) for option in schema["enum"])
    if "anyOf" in schema:
        return " or ".join(
            dict.fromkeys(_type_text(option) for option in schema["anyOf"] if option.get("type") != "null")
        )
    type_names = {
        "string": "text",
        "integer": "whole number",
        "object": "object",
        "array": "list",
        "boolean": "true or false",
    }
    kind = str(schema.get("type", "anything"))
    return type_names.get(kind, kind)


PAGES = (Page("api", "/api", "HTTP API", "status.whoami", load_page, key="i", group="Set up", is_live=False),)
