"""Save the details of a model provider's error with the flow step that failed, and rebuild the error from them.

Relet saves only the class name, message and traceback of a step's error. But pydantic-ai and the flow's code need the
real exception, with attributes such as `status_code`, each time the flow resumes. The class and attributes are
therefore added to the error as an exception note, which becomes the last line of the saved traceback.
"""

from __future__ import annotations

import json
from typing import Any, cast

from pydantic_ai import exceptions
from pydantic_ai.exceptions import FallbackExceptionGroup, ModelAPIError

from relet.errors import StepFailed
from relet.formats.textsafe import clip
from relet.job.stored_texts import PROVIDER_ERROR_NOTE

_NOTE_CHARS = 12_000
"""The size limit, in characters, for the error details that are appended to a traceback.

Relet keeps only the last 16,000 characters of a long traceback, and the details must fit into those.
"""
_KEPT_HEADERS = ("retry", "ratelimit", "request-id")
"""A response header is stored only if its name contains one of these. Other headers may hold cookies or account ids."""


def provider_errors(error: BaseException) -> list[ModelAPIError]:
    """Return the model provider errors in this exception: itself, or one per model if a `FallbackModel` failed."""
    members = error.exceptions if isinstance(error, FallbackExceptionGroup) else [error]
    return [member for member in members if isinstance(member, ModelAPIError)]


def add_details(error: BaseException) -> None:
    """Attach a model provider error's class and attributes as an exception note, so that `rebuild` can restore it.

    Other errors are left unchanged.
    """
    members = provider_errors(error)
    if not members:
        return
    group = error.message if isinstance(error, FallbackExceptionGroup) else None
    limit = _NOTE_CHARS
    while True:
        details = json.dumps({"group": group, "errors": [_encode(member, limit) for member in members]}, default=str)
        limit //= 2
        if len(details) <= _NOTE_CHARS or not limit:
            break
    error.add_note(PROVIDER_ERROR_NOTE + details)


def rebuild(failed: StepFailed, model_name: str | None) -> Exception | None:
    """Return the pydantic-ai exception of a failed step, or None if the step raised another kind of error.

    `model_name` is given if the step was a model request.
    """
    error_class = getattr(exceptions, failed.kind, Exception)
    if (details := _read_details(failed)) is not None:
        members = [_decode(member) for member in details["errors"]]
        return members[0] if details["group"] is None else FallbackExceptionGroup(details["group"], members)
    # Older Relet versions saved failed steps without error details, so rebuild the error from its class name.
    # A resumed flow must get the same error as in its earlier runs.
    if model_name is not None and issubclass(error_class, ModelAPIError):
        base_class = next(cls for cls in error_class.__mro__ if cls.__init__ is ModelAPIError.__init__)
        return base_class(model_name, failed.error)
    return exceptions.UserError(failed.error) if error_class is exceptions.UserError else None


def _read_details(failed: StepFailed) -> dict[str, Any] | None:
    """Read the AI provider's error details, which Relet appended as JSON to a failed step's traceback.

    If the traceback has chained exceptions, only the last one is examined.
    """
    for line in reversed(failed.stack.split("\n")):
        if line.startswith(PROVIDER_ERROR_NOTE):
            try:
                return json.loads(line.removeprefix(PROVIDER_ERROR_NOTE))
            except ValueError:
                return None
        if line.startswith(failed.kind):
            break
    return None


def _encode(error: ModelAPIError, limit: int) -> dict[str, Any]:
    """Return the error's classes and public attributes. An attribute above `limit` characters becomes shortened text."""
    attributes = {name: value for name, value in vars(error).items() if not name.startswith("_")}
    if headers := cast("dict[str, str] | None", attributes.get("headers")):
        attributes["headers"] = {name: headers[name] for name in headers if any(part in name for part in _KEPT_HEADERS)}
    for name, value in attributes.items():
        if not isinstance(value, int | float | None) and not _fits(value, limit):
            attributes[name] = clip(str(value), limit)
    return {"classes": _public_classes(type(error)), "attributes": attributes}


def _fits(value: object, limit: int) -> bool:
    try:
        return len(json.dumps(value, default=str)) <= limit
    except (TypeError, ValueError):
        return False


def _decode(stored: dict[str, Any]) -> ModelAPIError:
    # Some pydantic-ai HTTP errors have a private class that inherits from two public ones.
    # The exception class is therefore chosen by its public base classes, and not by its name.
    known = [cls for cls in vars(exceptions).values() if isinstance(cls, type) and issubclass(cls, ModelAPIError)]
    names = set(stored["classes"])
    fitting = [cls for cls in known if names.issuperset(_public_classes(cls))]
    error_class = max(fitting, key=lambda cls: (len(_public_classes(cls)), -len(cls.__mro__)))
    # Bypass the exception's constructor, which differs by class and would format the message again.
    error = error_class.__new__(error_class, stored["attributes"]["message"])
    vars(error).update(stored["attributes"])
    return error


def _public_classes(error_class: type) -> list[str]:
    """Return the names of pydantic-ai's public exception classes that this class is or inherits from."""
    return [cls.__name__ for cls in error_class.__mro__ if _is_public(cls)]


def _is_public(cls: type) -> bool:
    return not cls.__name__.startswith("_") and getattr(exceptions, cls.__name__, None) is cls
