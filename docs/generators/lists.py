"""Generate the reference pages for settings, `relet up` programs, job states and errors."""

from __future__ import annotations

import ast
import inspect
import signal
import textwrap
from collections.abc import Iterator

from msgspec.structs import fields

import relet.errors
import relet.job.state
import relet.supervise.program
from docs.generators.markdown import cell, field_docs, page, table
from relet.job.duration import format_us
from relet.job.outcome import BreakerOpen, Cancel, Ended, Reject, RetryLater, Snooze
from relet.job.settlement import DeadReason
from relet.job.state import ENDED, State
from relet.settings import table as settings_table
from relet.supervise.config import BOUND_KEYS, COMMAND_KEYS, PROGRAM_KEYS, RESTART_KEYS, SCALING_KEYS
from relet.supervise.program import Bounds, Program, Restarts, Scaling


def settings() -> str:
    """Render settings.md, which lists each setting with its default."""
    rows = [
        (row.name, row.default, f"{row.description}{_extra_variables(row.name, row.env)}") for row in settings_table()
    ]
    return page(
        "Settings",
        """
        Each setting comes from the first source that has it. For `turn_size`, the order is: the flag `--turn-size` of
        `relet worker`, an argument in code, the variable `RELET_TURN_SIZE`, `turn_size` in `pyproject.toml` under
        `[tool.relet]`, the same in `relet.toml`, its default. The files are looked for in the present directory and above it.
        Other commands take `--url` and `--app` as flags, and read the rest from the environment and the files.

        Defaults are in brackets. Durations are written `250ms`, `30s`, `5m`, `1h30m`, `2d`, or as a number of seconds; sizes
        `256K`, `1G`, or as a number of bytes. A value that is wrong, or dangerous together with another one, is refused at
        start, with its source, the reason, and what to write instead; so is a variable that looks like a misspelt setting
        (`RELET_LEESE`).
        """,
        _items(rows),
    )


def _extra_variables(name: str, variables: tuple[str, ...]) -> str:
    """Return a sentence that lists a setting's environment variables other than the standard `RELET_<NAME>`."""
    others = [f"`{variable}`" for variable in variables if variable != f"RELET_{name.upper()}"]
    return f" Variables: also {', '.join(others)}." if others else ""


# ── programs of relet up ────────────────────────────────────────────────────────────────────────────────────────────
def programs() -> str:
    """Render programs.md, which lists the keys of the `[up]` table."""
    module = ast.parse(inspect.getsource(relet.supervise.program))
    docs = {node.name: dict(field_docs(node)) for node in module.body if isinstance(node, ast.ClassDef)}
    rows = [(name, "", sentence) for name, sentence in COMMAND_KEYS.items()]
    for kind, keys in (
        (Program, PROGRAM_KEYS),
        (Restarts, RESTART_KEYS),
        (Bounds, BOUND_KEYS),
        (Scaling, SCALING_KEYS),
    ):
        defaults = {field.name: _format_default(field.name, field.default) for field in fields(kind)}
        rows += [(name, defaults[key.field], docs[kind.__name__][key.field]) for name, key in keys.items()]
    return page(
        "Programs of relet up",
        """
        The keys of `[up]` in `relet.toml`, or of `[tool.relet.up]` in `pyproject.toml`. Keys set there apply to all programs.
        Each table below it, such as `[up.mailer]`, defines a program and overrides them. A program without a command is a worker,
        and also takes every [setting](settings.md). The names are those of PM2 where it has them.
        [How to use it](../how-to/supervisor.md).

        Times have a unit: `500ms`, `30s`, `5m`. Sizes are written `512M`, `2G`.
        """,
        _items(rows),
    )


def _items(rows: list[tuple[str, str, str]]) -> str:
    """Format (name, default, description) rows as a Markdown list, with each default in parentheses."""
    return "\n".join(
        f"- `{name}`{f' ({cell(default)})' if default else ''}: {cell(description)}"
        for name, default, description in rows
    )


def _format_default(name: str, default: object) -> str:
    """Format a default value as it would be written in the configuration file."""
    if isinstance(default, signal.Signals):
        return default.name
    if not default or not isinstance(default, int | str):
        return "false" if default is False else ""
    return format_us(int(default)) if name.endswith("_us") else str(default).lower()


# ── states and errors ──────────────────────────────────────────────────────────────────────────────────────────────────
def states() -> str:
    """Render states.md, which lists job states, run outcomes and dead-letter reasons."""
    rows = [(f"`{state.value}`", description) for state, description in _STATE_MEANINGS.items()]
    ended = ", ".join(f"`{state.value}`" for state in State if state in ENDED)
    return page(
        "States and outcomes",
        f"A job has exactly one state at any time. {ended} are final, unless a person retries a dead job.",
        "![The states of a job, and the usual changes between them](../images/job-states.svg)",
        "You can also cancel a job that is waiting, scheduled or ready. A waiting job with a delay becomes scheduled.",
        table(("State", "Meaning"), rows),
        "## Outcomes\n\nHow one run of a job ended, as shown in `job.attempts` and in `relet jobs show`.",
        table(("Outcome", "Meaning", "Costs"), [(f"`{ended.value}`", *_OUTCOME_MEANINGS[ended]) for ended in Ended]),
        "## Reasons of dead letters",
        table(("Reason", "Meaning"), [(f"`{reason.value}`", _REASON_MEANINGS[reason]) for reason in DeadReason]),
    )


_STATE_MEANINGS = {
    State.WAITING: "waits for other jobs to end, or for a shared limit to admit it",
    State.SCHEDULED: "waits for a time: delayed, snoozed, between two attempts, or a flow that waits",
    State.READY: "can be claimed",
    State.RUNNING: "claimed by a worker, under that worker's lease",
    State.SUCCEEDED: "its function returned, and the result is stored",
    State.CANCELLED: "cancelled by a person or by its task, or not started before it expired",
    State.DEAD: "in the dead letters, with arguments, error and stack",
}
_OUTCOME_MEANINGS = {
    Ended.SUCCESS: ("the function returned", "nothing"),
    Ended.FAILURE: ("the function raised, or its result could not be stored", "an attempt"),
    Ended.TIMEOUT: ("the run took longer than its timeout", "an attempt"),
    Ended.RETRY_LATER: ("the task raised `RetryLater`", "an attempt"),
    Ended.SNOOZE: ("the task raised `Snooze`, or the store failed during the run", "nothing"),
    Ended.WAIT: ("a flow freed its worker to wait for a time, an event or its child jobs", "nothing"),
    Ended.REJECT: ("the task raised `Reject`", "an attempt; the job is dead"),
    Ended.CANCEL: ("a person cancelled it, or the task raised `Cancel`", "nothing; the job is cancelled"),
    Ended.EXPIRE: ("it was not started before it expired", "nothing; the job is cancelled"),
    Ended.DEADLINE: ("its deadline passed", "nothing; the job is dead"),
    Ended.CHILD_DIED: ("the child process of the job died", "an attempt"),
    Ended.CRASH: ("the job was suspected of a crash and ran alone, and its process died", "a crash"),
    Ended.RELEASE: ("requeued unfinished because of a shutdown, a drain or a lost lease", "nothing"),
    Ended.LOST: ("its worker died, or that worker's lease lapsed, and the job was reclaimed", "nothing"),
}
_REASON_MEANINGS = {
    DeadReason.ATTEMPTS: "all its attempts failed",
    DeadReason.PERMANENT: "it failed with an error that its retry policy does not retry, or its data does not fit the task",
    DeadReason.REJECTED: "its task raised `Reject`",
    DeadReason.POISON: "it crashed its process too often",
    DeadReason.DEADLINE: "its deadline passed",
}


def errors() -> str:
    """Render errors.md, which nests each exception under its base class."""
    raised = [
        kind for kind in vars(relet.errors).values() if inspect.isclass(kind) and kind.__module__ == "relet.errors"
    ]
    known = [*raised, Snooze, RetryLater, Reject, Cancel, BreakerOpen]
    warnings = [kind for kind in known if issubclass(kind, Warning)]
    return page(
        "Errors",
        """
        Every error that Relet raises is a `ReletError`; import them from `relet.errors`. Those that a task raises or returns
        (`Snooze`, `RetryLater`, `Reject`, `Cancel`) are imported from `relet`. A message says what happened, what it means for
        the data, and what to do.
        """,
        "\n".join([*_tree(relet.errors.ReletError, known, 0), *(_error(kind, 0) for kind in warnings)]),
    )


def _tree(kind: type, known: list[type], depth: int) -> Iterator[str]:
    yield _error(kind, depth)
    for subclass in known:
        if subclass.__bases__[0] is kind:
            yield from _tree(subclass, known, depth + 1)


def _error(kind: type, depth: int) -> str:
    others = [base.__name__ for base in kind.__bases__[1:]]
    name = f"`{kind.__name__}`{f' (a `{others[0]}`)' if others else ''}"
    return f"{'  ' * depth}- {name}: {cell(inspect.getdoc(kind) or '')}"


def _extract_diagram(doc: str) -> str:
    """Extract the diagram from a docstring, from the first to the last line with box-drawing characters."""
    lines = doc.splitlines()
    drawn = [n for n, line in enumerate(lines) if any(char in line for char in "│├└┌►") or line.strip() == "ReletError"]
    return textwrap.dedent("\n".join(lines[drawn[0] : drawn[-1] + 1]))
