"""The reserved argument in which an adapter keeps the rest of another library's message.

It is stored, encrypted and copied with the job's other arguments, but never shown.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec

from relet.errors import PayloadError

HIDDEN_ARGUMENT = "__message__"


class HiddenArgument(msgspec.Struct, omit_defaults=True):
    """The fields of the hidden argument that Relet itself reads."""

    needs_adapter: bool = False
    """False if the other arguments are the whole call, so that a native task of the same name can run the job."""
    preview: dict[str, Any] | None = None
    """A copy of the other arguments, if they only describe the call."""


def visible_arguments(text: str) -> str:
    """Return a job's stored arguments without the hidden one."""
    return _split(text)[0]


def native_arguments(text: str) -> str:
    """Return a job's stored arguments without the hidden one, if the job can run without it."""
    visible, hidden = _split(text)
    return text if hidden.needs_adapter else visible


def refuse_edited_preview(text: str) -> None:
    """Raise PayloadError if a job's arguments are only a preview, and have been changed."""
    visible, hidden = _split(text)
    if hidden.preview is not None and hidden.preview != msgspec.json.decode(visible):
        raise PayloadError(
            "The arguments of this job are only a preview of its message, so they cannot be edited. Retry it with its "
            "original arguments, or send the task again."
        )


def _split(text: str) -> tuple[str, HiddenArgument]:
    if HIDDEN_ARGUMENT in text:
        with suppress(msgspec.MsgspecError, KeyError, RecursionError):
            arguments = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
            hidden = msgspec.json.decode(arguments.pop(HIDDEN_ARGUMENT), type=HiddenArgument)
            return msgspec.json.encode(arguments).decode(), hidden
    return text, HiddenArgument()
