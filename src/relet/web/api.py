"""The HTTP API. Each operation (a named action such as `jobs.cancel`) becomes a route.

Responses are JSON, and errors are `application/problem+json`.

An oversized payload is refused before it is parsed, because parsing takes many times its size in memory.
"""

from __future__ import annotations

import codecs
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from hashlib import blake2b
from itertools import groupby
from typing import Any, get_args, get_origin

import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from relet.codec import SIZE_ADVICE, decode_object_exactly, refuse
from relet.operations.operation import AnyOperation, Input
from relet.operations.perform import convert_input
from relet.web.auth import Auth
from relet.web.paths import decode_path_params
from relet.web.perform import perform
from relet.web.problem import MEDIA_TYPE, HttpProblem, invalid
from relet.web.request_pool import RequestPool

ROOT = "/api/v1"
KEY_HEADER = "idempotency-key"
REASON_HEADER = "x-relet-reason"
JSON = "application/json"

PAYLOAD_FIELDS = ("args", "patch", "value")
"""The fields of the API's requests that hold a job's arguments or an event's value."""


def routes(pool: RequestPool, auth: Auth, operations: Iterable[AnyOperation]) -> list[Route]:
    """Return the API's routes.

    Operations with the same path share one route, so that a 405 response can list all methods that the path supports.
    """
    ordered = sorted(operations, key=_path_order)
    return [
        _route(pool, auth, path, list(group)) for path, group in groupby(ordered, key=lambda operation: operation.path)
    ]


def _path_order(operation: AnyOperation) -> tuple[int, str]:
    """Return a sort key that puts paths with fewer parameters first, such as `/jobs/cancel` before `/jobs/{id}`."""
    return len(operation.path_params), operation.path


def _route(pool: RequestPool, auth: Auth, path: str, operations: list[AnyOperation]) -> Route:
    by_method = {operation.method: operation for operation in operations}

    async def handle(request: Request) -> Response:
        return await handle_operation(
            request, by_method["GET" if request.method == "HEAD" else request.method], pool, auth
        )

    return Route(ROOT + path, handle, methods=list(by_method), name=operations[0].name)


async def handle_operation(request: Request, operation: AnyOperation, pool: RequestPool, auth: Auth) -> Response:
    """Authorize the request, run the operation and return its result as JSON. Raises HttpProblem."""
    visitor = await auth.authorize(request, operation)
    await refuse_large_payload(request, pool.app.settings.max_payload_bytes, PAYLOAD_FIELDS)
    params = await parse_input(request, operation)
    reason = request.headers.get(REASON_HEADER, "")
    key = request.headers.get(KEY_HEADER, "")
    status, body = await perform(pool, operation, visitor, params, reason=reason, key=key)
    response = Response(body, status, media_type=JSON)
    return response if operation.changes else _with_etag(request, response)


def _with_etag(request: Request, response: Response) -> Response:
    """Add an ETag to the response, or return 304 Not Modified if the client already has this version."""
    tag = f'W/"{blake2b(bytes(response.body), digest_size=12).hexdigest()}"'
    headers = {"etag": tag, "cache-control": "no-cache"}
    client_tags = [
        client_tag.strip().removeprefix("W/") for client_tag in request.headers.get("if-none-match", "").split(",")
    ]
    if "*" in client_tags or tag.removeprefix("W/") in client_tags:  # ETags are compared weakly (RFC 9110, 13.1.2).
        return Response(status_code=304, headers=headers)
    response.headers.update(headers)
    return response


async def parse_input(request: Request, operation: AnyOperation) -> Input:
    """Merge the path, query and body parameters into the operation's validated input. Raises HttpProblem."""
    params: dict[str, Any] = {}
    list_fields = list_field_names(operation.input_type)
    for name in request.query_params:
        values = request.query_params.getlist(name)
        if len(values) > 1 and name not in list_fields:
            raise invalid(f"The query parameter {name} appears {len(values)} times. Send it once. Nothing was done.")
        params[name] = values if name in list_fields else values[0]
    for name, value in (await _body(request)).items() if operation.changes else ():
        if name in params:
            raise invalid(f"{name} appears in both the query and the body. Send it once. Nothing was done.")
        params[name] = value
    for name, value in decode_path_params(request.path_params).items():
        if name in params:
            raise invalid(
                f"The parameter {name} is part of the path of the URL. Remove it from the query and the body. Nothing "
                "was done."
            )
        params[name] = value
    return convert_input(params, operation.input_type)


async def _body(request: Request) -> Mapping[str, Any]:
    if await request.body() and (media_type := media_type_of(request)) != JSON:
        raise HttpProblem(
            "media-type", 415, f"The Content-Type is {media_type or 'missing'}. Send {JSON}. Nothing was done."
        )
    return await json_body(request)


def media_type_of(request: Request) -> str:
    """Return the request's Content-Type in lower case and without parameters."""
    return request.headers.get("content-type", "").partition(";")[0].strip().lower()


async def json_body(request: Request) -> dict[str, Any]:
    """Parse the body as a JSON object, regardless of its Content-Type.

    Returns an empty dict if there is no body. Raises HttpProblem if the body is not a JSON object.
    """
    try:
        # A JSON parser may ignore a byte order mark (RFC 8259, 8.1).
        body = (await request.body()).removeprefix(codecs.BOM_UTF8)
        return decode_object_exactly(body or b"{}")
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise invalid(f"The body is not a JSON object: {error}. Nothing was done.") from None


@cache
def list_field_names(input_type: type[Input]) -> frozenset[str]:
    """Return the names of the input's list fields, which may be repeated in a query string."""
    return frozenset(field.encode_name for field in msgspec.structs.fields(input_type) if _is_list(field.type))


def _is_list(annotation: Any) -> bool:
    return get_origin(annotation) in (list, tuple) or any(
        _is_list(part) for part in get_args(annotation) if get_origin(annotation)
    )


def problem_response(request: Request, problem: HttpProblem) -> Response:
    problem = problem.for_caller(request.scope)
    return Response(problem.body(request.url.path), problem.status, problem.headers, MEDIA_TYPE)


async def refuse_large_payload(request: Request, max_bytes: int, fields: Collection[str] = ()) -> None:
    """Raise PayloadError if one of these fields of a JSON body, or else the whole body, is far above `max_bytes`.

    The exact size is checked later, because a value can become shorter when it is encoded again.
    """
    body = (await request.body()).removeprefix(codecs.BOM_UTF8)
    if len(body) <= 2 * max_bytes:
        return
    try:
        members = msgspec.json.decode(body, type=dict[str, msgspec.Raw]) if fields else {"body": body}
        sizes = {name: _least_size(bytes(text)) for name, text in members.items() if not fields or name in fields}
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return  # The parser reports this error.
    for name, size in sizes.items():
        if size > 2 * max_bytes:
            refuse(
                f"the request's {name}",
                "",
                f"it is {size:,} bytes of JSON, and {max_bytes:,} is the limit; {SIZE_ADVICE}",
            )


def _least_size(text: bytes) -> int:
    """Return the size of JSON text without whitespace. An escaped character of six bytes counts as one."""
    return len(msgspec.json.format(text, indent=-1)) - 5 * text.count(b"\\u")
