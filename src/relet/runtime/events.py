"""Structured events. Code reports what happened, and listeners decide how to log or display it."""

from __future__ import annotations

from typing import Any, Protocol


class Emitter(Protocol):
    """A callable that receives an event, which is a dotted name such as `job.failed` together with its fields.

    An emitter must never raise or block for long, because the code that sends a worker's heartbeats calls it too.
    """

    def __call__(self, event: str, /, **fields: Any) -> None: ...


def silent(event: str, /, **fields: Any) -> None:
    """Discard the event. This is the default emitter."""


def ignore(*_: object) -> None:
    """Do nothing. This is the default for optional callbacks."""


def tee(*emitters: Emitter) -> Emitter:
    """Return an emitter that passes each event to all of `emitters`, in order."""
    if len(emitters) == 1:
        return emitters[0]

    def emit(event: str, /, **fields: Any) -> None:
        for emitter in emitters:
            emitter(event, **fields)

    return emit
