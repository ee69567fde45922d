"""Runs `relet` commands in this process, through the entry point that the installed program calls."""

import json
from contextlib import redirect_stderr, redirect_stdout
from enum import IntEnum
from functools import cache
from importlib.metadata import entry_points
from io import StringIO
from typing import Any


class Exit(IntEnum):
    """Exit statuses, as `docs/reference/command-line.md` promises them."""

    OK = 0
    JOB_FAILED = 1
    USAGE = 2
    NOT_FOUND = 3
    REFUSED = 4
    UNREACHABLE = 5
    UNHEALTHY = 6
    UNFINISHED = 75
    FORCED = 130


@cache
def _program() -> Any:
    return entry_points(group="console_scripts")["relet"].load()


def run_command(*words: object) -> int:
    """Run a command and return its exit status. Its output is left to `capsys`."""
    return _program()([str(word) for word in words])


def command_json(*words: object, statuses: tuple[Exit, ...] = (Exit.OK,)) -> Any:
    """Run a command with `--json`, require one of these statuses, and return its answer. Nothing is printed."""
    with redirect_stdout(StringIO()) as out, redirect_stderr(StringIO()) as err:
        status = run_command(*words, "--json")
    assert status in statuses, err.getvalue()
    return json.loads(out.getvalue())


def migrate(url: str) -> None:
    """Create Relet's tables in a database."""
    command_json("migrate", "--url", url)


def schema_status(url: str) -> dict[str, Any]:
    """Return what `relet migrate status` says about a database, which need not have Relet's tables."""
    return command_json("migrate", "status", "--url", url, statuses=(Exit.OK, Exit.UNHEALTHY))
