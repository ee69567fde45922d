"""Generate the command-line reference from the argument parser. Each flag is explained once per command."""

# argparse exposes the contents of a parser only through private attributes.
# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
from __future__ import annotations

import re
import textwrap
from argparse import SUPPRESS, Action, ArgumentParser
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, cast

from docs.generators.markdown import cell, page, table
from relet.cli.admin.selection import add_dead_filter, add_job_filter
from relet.cli.arguments import HELP
from relet.cli.exits import Exit
from relet.cli.program import build
from relet.settings import table as settings_table

WIDTH = 118
CONFIRMATION_FLAGS = {"--dry-run", "--yes", "--no-input"}
SIMILAR_COMMANDS = {"schedules": "routines"}
"""Maps a command to another command with mostly the same subcommands, so that the page can refer to that one."""
FILTERS = {"JOB-FILTER": add_job_filter, "DEAD-FILTER": add_dead_filter}
"""The groups of filter flags that many commands share. The page explains each group once."""
OBVIOUS_HELP = re.compile(
    r"name of (a|the) \w+|the name of the view|the \w+'s name|job ids?, or .*|select all|messages"
)
"""Matches the help texts that the page omits, because the command's usage line already makes them obvious."""
EXTRA_NOTES = {
    "demo": " The demo starts workers of its own, runs sample jobs on them, and then checks the results of those jobs.",
    "run": " `relet run TASK ARG …` calls the task directly, and `relet run --job ID` does so with the arguments "
    "of a dead or cancelled job. `relet run --once` runs the jobs that are ready in the database.",
    "uptime": " The error budget is the downtime that a queue may still have before it misses the uptime target, "
    "which you set with `--objective`.",
    "why": " Routines and schedules are Relet's [periodic tasks](../how-to/periodic.md).",
    "move": " The command copies Relet's own tables from one database to the other, but not your application's tables. "
    "[The guide](../how-to/move.md) lists the steps.",
    "worker": " You can pass any [setting](settings.md) as a flag, for example `log_level` as `--log-level`."
    " `-q` and `-Q` are short for `--queues`, `-c` and `--concurrency` mean `--slots`, and `-l` and `--loglevel` mean"
    " `--log-level`. `--help-all` lists all flags.",
}
_EXIT_MEANINGS = {
    Exit.OK: "The command succeeded. For a worker, all its jobs had finished when it exited.",
    Exit.JOB_FAILED: "The job that the command ran or waited for has failed, or was cancelled.",
    Exit.USAGE: "An argument or a setting is invalid.",
    Exit.NOT_FOUND: "The job, queue, task, worker, dead letter or App does not exist.",
    Exit.REFUSED: "The current state of a job or other object does not allow the action, so it is unchanged.",
    Exit.UNREACHABLE: "The database could not be reached, or reported an error.",
    Exit.UNHEALTHY: "`relet doctor`, `relet health` or `relet up status --ready` found a problem, or this version of "
    "Relet cannot write to the database's schema.",
    Exit.UNFINISHED: "`relet worker` or `relet up` shut down before all jobs had finished, and requeued those jobs.",
    Exit.CONFIGURATION: "The configuration of `relet up` is invalid. Nothing was started.",
    Exit.TIMED_OUT: "The command's timeout passed before the job ended.",
    Exit.FORCED: "The command was forced to stop. If it was a worker, its running jobs were requeued.",
}


class Argument(NamedTuple):
    """A flag or positional argument, formatted for the page."""

    name: str
    """The long form of the flag, or the placeholder of the positional argument."""
    usage: str
    meaning: str

    @property
    def is_flag(self) -> bool:
        return self.name.startswith("-")


def command_line() -> str:
    """Render command-line.md."""
    leaves = commands()
    common = _arguments(leaves["status"])
    exits = [(f"`{status.value}`", _EXIT_MEANINGS[status]) for status in Exit]
    return page(
        "Command line",
        """
        Commands print data to stdout, and messages to stderr. They use colours only in a terminal. Set `NO_COLOR`
        or `TERM=dumb` to turn the colours off.

        You can shorten a job's id to its first four or more characters, if no other id begins with them. You can
        write `list` instead of `ls` in every command.

        ## How a command finds your app and database

        A command takes your `App` from the first of these places that has one, and prints which place it used:

        1. The flag `-A module:attribute`.
        2. The environment variable `RELET_APP`.
        3. The setting `app` in `pyproject.toml` or `relet.toml`.
        4. The only `App` in `app.py`, `tasks.py`, `main.py` or `<package>/tasks.py`.

        A command takes the database's URL from the flag `--url`, or else from the variable `RELET_URL`. Without
        either, it looks in `pyproject.toml` and `relet.toml`, and finally uses the URL of your `App`.

        Suppose that your code passes one database to `App(…)`, but your settings name another. A command that needs to
        load the `App` then stops with an error instead of guessing. Pass `--url` to say which database you mean.
        """,
        "## Exit statuses\n\n" + table(("Status", "Meaning"), exits),
        "## Flags of all commands",
        table(
            ("Flag", "Meaning", "Not taken by"),
            [
                (f"`{argument.usage}`", cell(argument.meaning), _commands_without(argument.name, leaves))
                for argument in common
            ],
        ),
        """
        [Records](json.md) describes the output of `--json`.

        A command that asks for confirmation takes three more flags. `--dry-run` only shows what would change,
        `--yes` skips the question, and `--no-input` fails instead of asking.
        """,
        f"## Arguments of a task\n\n```text\n{HELP.partition(chr(10))[2].rstrip()}\n```",
        "## Filters",
        "Many commands select jobs or dead letters (permanently failed jobs) with the flags below. A job must match all "
        "flags that you give. Some of these commands also accept job ids, shown as `ID …`. Select their jobs in only "
        "one way: by ids, by filter flags, or with `--all`.",
        *(f"`{name}`:\n\n```text\n{chr(10).join(_help_lines(_filter_arguments(name), 0))}\n```" for name in FILTERS),
        *(_section(name, parser, set(common)) for name, parser in _subcommands(build("*"))),
    )


def _filter_arguments(name: str) -> list[Argument]:
    parser = ArgumentParser()
    FILTERS[name](parser)
    return _arguments(parser)


def _own_arguments(parser: ArgumentParser, common: set[Argument]) -> list[Argument]:
    """Return a command's arguments without the common ones. A whole group of filter flags becomes one placeholder."""
    listed = [argument for argument in _arguments(parser) if argument not in common]
    for name in FILTERS:
        flags = set(_filter_arguments(name))
        if flags <= set(listed):
            listed = [argument for argument in listed if argument not in flags and argument.meaning != "select all"]
            listed.append(Argument(f"[{name}]", name, ""))
    return listed


def commands() -> dict[str, ArgumentParser]:
    """Return the parser of every runnable command by its full name, such as `jobs ls`."""
    return {name: leaf for top, parser in _subcommands(build("*")) for name, leaf in _runnable_commands(top, parser)}


def _commands_without(flag: str, leaves: Mapping[str, ArgumentParser]) -> str:
    """List the commands that do not accept `flag`. If no subcommand of a group accepts it, list the group once."""
    lacking = [name for name, leaf in leaves.items() if flag not in leaf._option_string_actions]
    groups = {name.partition(" ")[0] for name in lacking if " " in name}
    whole_groups = {
        group for group in groups if all(name in lacking for name in leaves if name.startswith(f"{group} "))
    }
    shown = [
        f"{group} …" if (group := name.partition(" ")[0]) in whole_groups and " " in name else name for name in lacking
    ]
    return ", ".join(f"`{name}`" for name in dict.fromkeys(shown))


def _section(name: str, parser: ArgumentParser, common: set[Argument]) -> str:
    """Render the section for one command and its subcommands. Shared arguments are explained once, at the end."""
    leaves = dict(_runnable_commands(name, parser))
    own_arguments = {leaf: _own_arguments(sub, common) for leaf, sub in leaves.items()}
    similar = _similar_subcommands(name, leaves)
    if list(leaves) == [name]:
        return _block(
            name,
            f"{parser.description}{_confirmation_note(parser)}{EXTRA_NOTES.get(name, '')}",
            _help_lines(own_arguments[name], 0),
        )
    uses = Counter(argument for leaf, listed in own_arguments.items() if leaf not in similar for argument in listed)
    shared = [argument for argument in uses if uses[argument] > 1]
    lines: list[str] = []
    for leaf in (leaf for leaf in leaves if leaf not in similar):
        listed = own_arguments[leaf]
        lines.append(
            " ".join(
                [
                    leaf.partition(" ")[2] or f"relet {leaf}",
                    *(argument.name for argument in listed if not argument.is_flag),
                ]
            )
        )
        lines += _wrapped(f"{leaves[leaf].description}{_confirmation_note(leaves[leaf])}", 4)
        lines += _help_lines([argument for argument in listed if argument not in shared], 4)
        lines += _wrapped(" ".join(argument.name for argument in listed if argument in shared and argument.is_flag), 4)
    if similar:
        lines.append(f"{', '.join(leaf.partition(' ')[2] for leaf in similar)}: as for relet {SIMILAR_COMMANDS[name]}")
    return _block(name, "", [*lines, *([""] if _help_lines(shared, 0) else []), *_help_lines(shared, 0)])


def _block(name: str, description: str, lines: list[str]) -> str:
    text = "\n".join(lines)
    return "\n\n".join(
        part for part in (f"## relet {name}", description, f"```text\n{text}\n```" if lines else "") if part
    )


def _confirmation_note(parser: ArgumentParser) -> str:
    return " Asks for confirmation." if parser._option_string_actions.keys() >= CONFIRMATION_FLAGS else ""


def _similar_subcommands(name: str, leaves: Mapping[str, ArgumentParser]) -> list[str]:
    """Return the subcommands that this command shares with its counterpart in `SIMILAR_COMMANDS`."""
    if name not in SIMILAR_COMMANDS:
        return []

    def normalized(parser: ArgumentParser) -> str:
        text = f"{parser.description} {_arguments(parser)}"
        return text.replace(name, SIMILAR_COMMANDS[name]).replace(
            name.removesuffix("s"), SIMILAR_COMMANDS[name].removesuffix("s")
        )

    others = dict(_subcommands(dict(_subcommands(build("*")))[SIMILAR_COMMANDS[name]]))
    subcommands = {leaf: leaf.partition(" ")[2] for leaf in leaves}
    return [
        leaf
        for leaf, subcommand in subcommands.items()
        if subcommand in others and normalized(leaves[leaf]) == normalized(others[subcommand])
    ]


def _help_lines(arguments: Iterable[Argument], indent: int) -> list[str]:
    """Format the arguments and their help texts as aligned, wrapped lines."""
    listed = [argument for argument in arguments if argument.meaning and not OBVIOUS_HELP.fullmatch(argument.meaning)]
    width = indent + max((len(argument.usage) for argument in listed if len(argument.usage) <= 26), default=0) + 2
    lines: list[str] = []
    for argument in listed:
        start = f"{' ' * indent}{argument.usage}".ljust(width - 2) + "  "
        lines += textwrap.wrap(start + argument.meaning, WIDTH, subsequent_indent=" " * width, break_on_hyphens=False)
    return lines


def _wrapped(text: str, indent: int) -> list[str]:
    space = " " * indent
    return textwrap.wrap(text, WIDTH, initial_indent=space, subsequent_indent=space, break_on_hyphens=False)


# ── parser inspection ───────────────────────────────────────────────────────────────────────────────────────────────
def _subcommands(parser: ArgumentParser) -> Iterator[tuple[str, ArgumentParser]]:
    for action in parser._actions:
        choices: object = action.choices
        if isinstance(choices, dict):  # Only the subparsers action has a dict of choices.
            subparsers = cast("dict[str, ArgumentParser]", choices)
            # The condition skips aliases.
            yield from (
                (name, subparser) for name, subparser in subparsers.items() if subparser.prog.endswith(f" {name}")
            )


def _runnable_commands(name: str, parser: ArgumentParser) -> Iterator[tuple[str, ArgumentParser]]:
    """Yield the runnable commands for a parser: the command itself, its subcommands, or both."""
    if parser.get_default("run") is not None:
        yield name, parser
    for subcommand, sub in _subcommands(parser):
        yield f"{name} {subcommand}", sub


def _arguments(parser: ArgumentParser) -> list[Argument]:
    """Return a parser's arguments, except hidden flags, confirmation flags, and the worker's flags for settings."""
    omitted = {row.flag for row in settings_table()} if parser.prog == "relet worker" else set[str]()
    omitted |= CONFIRMATION_FLAGS if _confirmation_note(parser) else set()
    return [
        _argument(action)
        for group in parser._action_groups
        for action in group._group_actions
        if not isinstance(action.choices, dict) and action.dest != "help" and action.help != SUPPRESS
        if not omitted & {*action.option_strings}
    ]


def _argument(action: Action) -> Argument:
    meaning = str(action.help or "").replace("%%", "%").replace("; see below", "").rstrip(":")
    choices = [str(choice) for choice in action.choices or () if choice]
    if not all(choice in meaning for choice in choices):
        meaning = f"{', '.join(choices)}{': ' if meaning else ''}{meaning}"
    if not action.option_strings:
        placeholder = str(action.metavar or action.dest).upper() + (" …" if action.nargs in ("*", "+") else "")
        return Argument(placeholder, placeholder, meaning)
    placeholder = choices[0] if len(choices) == 1 else str(action.metavar or action.dest).upper()
    value = "" if action.nargs == 0 else f" [{placeholder}]" if action.nargs == "?" else f" {placeholder}"
    return Argument(action.option_strings[-1], ", ".join(action.option_strings) + value, meaning)
