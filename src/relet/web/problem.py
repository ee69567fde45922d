"""Errors as `application/problem+json` (RFC 9457), with what happened, its effect on the data, and what to do next."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

import msgspec

from relet import errors
from relet.formats.redact import redact
from relet.operations.perform import Forbidden, InvalidInput

if TYPE_CHECKING:
    from starlette.types import Scope

MEDIA_TYPE = "application/problem+json"

AUTHENTICATED = "relet.authenticated"
"""An ASGI scope key that is set once the request has been authenticated."""


_PROBLEM_TYPES: tuple[tuple[type[BaseException], str, HTTPStatus], ...] = (
    (Forbidden, "forbidden", HTTPStatus.FORBIDDEN),
    (errors.PayloadError, "payload", HTTPStatus.UNPROCESSABLE_ENTITY),
    (errors.UsageError, "usage", HTTPStatus.BAD_REQUEST),
    (msgspec.ValidationError, "usage", HTTPStatus.BAD_REQUEST),
    (errors.NotFound, "not-found", HTTPStatus.NOT_FOUND),
    (errors.UniqueConflict, "unique-conflict", HTTPStatus.CONFLICT),
    (errors.LeaseLost, "lease-lost", HTTPStatus.CONFLICT),
    (errors.Refused, "refused", HTTPStatus.CONFLICT),
    (errors.StoreFull, "store-full", HTTPStatus.INSUFFICIENT_STORAGE),
    (errors.OutcomeUnknown, "outcome-unknown", HTTPStatus.SERVICE_UNAVAILABLE),
    (errors.StoreError, "store", HTTPStatus.SERVICE_UNAVAILABLE),
)
"""The problem type and HTTP status for each exception class. Subclasses come before their base classes."""


@dataclass
class HttpProblem(Exception):
    """An error that is sent to the client as an HTTP problem response."""

    kind: str
    status: int
    detail: str
    more: Mapping[str, Any] = field(default_factory=dict[str, Any])
    headers: Mapping[str, str] = field(default_factory=dict[str, str])
    public: str = ""
    """The message that unauthenticated callers get instead of `detail`. If it is empty, they get `detail`."""

    def for_caller(self, scope: Scope) -> HttpProblem:
        """Return this error as the caller may see it. An unauthenticated caller gets the `public` message, if any."""
        return self if not self.public or AUTHENTICATED in scope else replace(self, detail=self.public, public="")

    def body(self, instance: str) -> bytes:
        """Return the JSON body of the response, with secrets redacted."""
        document = {
            "type": f"urn:relet:problem:{self.kind}",
            "title": HTTPStatus(self.status).phrase,
            "status": self.status,
            "detail": redact(self.detail),
            "instance": instance,
            **self.more,
        }
        return msgspec.json.encode(document)


def problem_of(error: BaseException) -> HttpProblem | None:
    """Convert an exception to an HttpProblem. Return None for an unexpected exception, which is a bug in Relet."""
    if isinstance(error, HttpProblem):
        return error
    for error_type, name, status in _PROBLEM_TYPES:
        if isinstance(error, error_type):
            extra: dict[str, Any] = {}
            if isinstance(error, errors.UniqueConflict):
                extra["holder"] = str(error.holder)
            if isinstance(error, InvalidInput):
                extra["errors"] = [{"field": error.location, "detail": error.detail}]
            headers = {"Retry-After": "1"} if status == HTTPStatus.SERVICE_UNAVAILABLE else {}
            # A store error's message reveals the store's address, so anonymous callers get a generic description.
            public = (type(error).__doc__ or "") if isinstance(error, errors.StoreError) else ""
            return HttpProblem(name, status, str(error), extra, headers, " ".join(public.partition("\n\n")[0].split()))
    return None


TOKEN_MISSING = (
    "Authentication is required. Send a token in the Authorization header, after the word Bearer. "
    "An admin can create one with: relet tokens add NAME"
)


TOKEN_INVALID = (
    "This token is not valid. It is mistyped, revoked or expired. "
    "An admin can create another with: relet tokens add NAME"
)


def unauthorized(detail: str = TOKEN_MISSING) -> HttpProblem:
    return HttpProblem("unauthorized", 401, detail, headers={"WWW-Authenticate": 'Bearer realm="relet"'})


def forbidden(detail: str) -> HttpProblem:
    return HttpProblem("forbidden", 403, detail)


def invalid(detail: str, errors: Sequence[Mapping[str, str]] = ()) -> HttpProblem:
    """Return a 400 error for invalid input."""
    return HttpProblem("usage", 400, detail, {"errors": list(errors)} if errors else {})


def too_large(max_bytes: int) -> HttpProblem:
    """Return a 413 error for a body that exceeds the size limit."""
    return HttpProblem(
        "too-large",
        413,
        f"The request exceeds {max_bytes:,} bytes, so nothing was done. Send a smaller request, or raise the "
        "setting max_payload.",
    )


def too_many_requests(seconds: int, detail: str) -> HttpProblem:
    """Return a 429 error that asks the client to retry after `seconds`."""
    return HttpProblem("too-many-requests", 429, detail, headers={"Retry-After": str(seconds)})
