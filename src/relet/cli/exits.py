"""Exit statuses, and the conversion of an error to a status and a message with a summary, a cause and a next step."""

from __future__ import annotations

import re
from enum import IntEnum

from relet import errors
from relet.operations.not_found import Missing


class Exit(IntEnum):
    OK = 0
    JOB_FAILED = 1
    """The job that the command ran or waited for has failed or was cancelled."""
    USAGE = 2
    NOT_FOUND = 3
    REFUSED = 4
    """The current state does not allow the action. An action on several jobs has changed only the others."""
    UNREACHABLE = 5
    """The store could not be reached, or failed."""
    UNHEALTHY = 6
    """A check by `doctor` or `health` failed, or `up status --ready` found a process that is not running."""
    UNFINISHED = 75
    """`relet worker` or `relet up` stopped before all jobs had finished, and requeued them."""
    CONFIGURATION = 78
    """The configuration of `relet up` is invalid."""
    TIMED_OUT = 124
    FORCED = 130
    """The user forced the command to stop. If it was a worker, its running jobs were requeued."""


class CommandError(Exception):
    """An error that ends a command. Its lines give what happened, why, and what to do next."""

    def __init__(self, status: Exit, summary: str, *details: str) -> None:
        super().__init__(summary)
        self.status = status
        self.lines = tuple(line for line in (summary, *details) if line)


_EXIT_BY_ERROR: tuple[tuple[type[BaseException], Exit], ...] = (
    (errors.NotFound, Exit.NOT_FOUND),
    (errors.ResultTimeout, Exit.TIMED_OUT),
    (errors.SchemaMismatch, Exit.REFUSED),
    (errors.Refused, Exit.REFUSED),
    (errors.StoreError, Exit.UNREACHABLE),
    (errors.UsageError, Exit.USAGE),
    (errors.JobFailed, Exit.JOB_FAILED),
    (errors.JobCancelled, Exit.JOB_FAILED),
)

_NEXT_STEPS: tuple[tuple[type[BaseException], str], ...] = (
    (errors.TablesMissing, "Next: restore a backup, or start again with an empty store"),
    (errors.SchemaMismatch, "Next: relet migrate plan"),
    (errors.StoreError, "Next: relet doctor"),
    (errors.JobFailed, "Next: relet dead ls"),
)

_SENTENCE_END = re.compile(r"(?<=[.!?])\s+(?=[A-Z`'\"])")


def to_command_error(error: errors.ReletError) -> CommandError:
    """Convert a Relet exception to a CommandError for the terminal.

    The lines of the result are the message's first sentence, the rest of the message, and a suggested next command.
    """
    status = next((status for kind, status in _EXIT_BY_ERROR if isinstance(error, kind)), Exit.JOB_FAILED)
    text = str(error)
    parts = text.split("\n") if "\n" in text else _SENTENCE_END.split(text, maxsplit=1)
    advice = [line for kind, line in _NEXT_STEPS if isinstance(error, kind)][:1]
    if isinstance(error, Missing) and not error.suggestion:
        parts = parts[:1]
        advice = [f"Nothing was changed. List them with: relet {_list_command(error.noun)}"]
    return CommandError(status, *(part.strip() for part in (*parts, *advice)))


def _list_command(noun: str) -> str:
    """Return the command that lists items of this kind."""
    commands = {
        "webhook message": "webhooks deliveries",
        "alert channel": "alerts ls",
        "silence": "alerts silences",
        "problem": "status",
    }
    return commands.get(noun, f"{noun}s ls")
