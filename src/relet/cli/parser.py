"""Extend argparse with the flags that all commands share, and with errors that suggest the closest match."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NoReturn, Protocol

from relet.cli.width import terminal_width
from relet.formats.suggest import nearest
from relet.introspection.argparse import actions_of, actions_of_group, hidden_group, label_last_subcommand

if TYPE_CHECKING:
    from relet.cli.host import CommandHost
    from relet.cli.output import Output

Handler = Callable[[argparse.Namespace, "Output"], int | None]
"""A command handler. It takes the parsed arguments and returns the exit status, or None for success."""
StoreHandler = Callable[["CommandHost", argparse.Namespace, "Output"], int | None]
"""A command handler that also receives a CommandHost, which opens the store."""

_INVALID_CHOICE = re.compile(r"invalid choice: '?(?P<word>.*?)'? \(choose from (?P<known>.*)\)", re.DOTALL)


class FlagGroup(Protocol):
    """An object to which flags can be added: a parser or an argument group."""

    def add_argument(self, *names: str, **options: Any) -> Any: ...
    def set_defaults(self, **kwargs: Any) -> None: ...


class Parser(argparse.ArgumentParser):
    """The argument parser of a command.

    Abbreviated flags are rejected, so that adding a flag cannot change the meaning of a user's script.
    """

    def __init__(self, prog: str, summary: str = "", **others: Any) -> None:
        super().__init__(
            prog,
            description=summary,
            allow_abbrev=False,
            formatter_class=_formatter,
            **others,
        )
        self.suggest_on_error = False  # Python 3.15 would add its own suggestion to the one that `error` makes.
        self.subcommands: list[Parser] = []
        self.has_host = False

    suggests_app_flag = False
    """Whether the error for an unexpected positional argument should suggest `-A`, the flag that names the App."""

    flag_hints: Mapping[str, str] = MappingProxyType({})
    """What to do instead of passing a flag that users know from another program."""

    rare: FlagGroup | None = None
    """The group of rarely used flags, which `--help` lists without descriptions."""

    def add_rare_group(self, title: str) -> FlagGroup:
        """Add a group of rarely used flags, which only `--help-all` describes."""
        self.add_argument("--help-all", action=_HelpAll, nargs=0, dest="help", help=f"also show {title}")
        self.rare = self.add_argument_group(title)
        return self.rare

    def format_help(self, *args: Any, **kwargs: Any) -> str:
        with hidden_group(self, self.rare):
            return super().format_help(*args, **kwargs) + self._rare_flags()

    def _rare_flags(self) -> str:
        from textwrap import fill

        if self.rare is None:
            return ""
        actions = actions_of_group(self.rare)
        flags = " ".join(f"[{flag}]" for action in actions for flag in action.option_strings)
        flag_list = fill(flags, 80, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False)
        return f"\nexplained by --help-all:\n{flag_list}\n"

    def set_handler(self, run: Handler) -> Parser:
        self.set_defaults(run=run, leaf=self)
        return self

    def set_store_handler(self, run: StoreHandler) -> Parser:
        """Set `run` as the handler of a command that opens the database and prints data.

        Such a command also gets shared flags such as `--url` and `--json`. `add_shared_flags` adds them later, so that
        they come after the command's own flags.
        """
        self.has_host = True
        self.set_defaults(run=run, leaf=self)
        return self

    def add_shared_flags(self) -> None:
        """Add the store and output flags to this parser and its subcommands.

        Call it after adding their own arguments.
        """
        if self.has_host:
            add_store_flags(self)
            add_output_flags(self)
        for subparser in self.subcommands:
            subparser.add_shared_flags()

    def inherit_defaults(self, parent: Parser) -> None:
        """For flags that both this subcommand and its parent command have, remove the subcommand's default value.

        Otherwise argparse would overwrite a value that the user gave before the subcommand's name with that default.
        """
        shared = {action.dest for action in actions_of(parent)}
        for action in actions_of(self):
            if action.dest in shared:
                action.default = argparse.SUPPRESS

    def error(self, message: str) -> NoReturn:
        """Print a usage error, the closest match and a pointer to `--help` on stderr, then exit with status 2."""
        match = _INVALID_CHOICE.search(message)
        if match:
            known = [word.strip().strip("'") for word in match["known"].split(",")]
            noun = "command" if "COMMAND" in message else message.partition(":")[0].removeprefix("argument ")
            message_text = f"{noun}: there is no {match['word']!r}"
            suggestion = _suggest_choice(match["word"], known)
            self.usage_error(message_text, suggestion, f"Choose from: {', '.join(known)}.")
        if message.endswith("arguments are required: COMMAND"):
            subcommands = next(
                action.choices for action in actions_of(self) if action.choices and not action.option_strings
            )
            self.usage_error("a command is required", None, f"Choose from: {', '.join(subcommands)}.")
        self.usage_error(message, None)

    def reject_arguments(self, arguments: list[str]) -> NoReturn:
        """Exit with a usage error about arguments that the command does not accept."""
        flag = next((word for word in arguments if word.startswith("-")), None)
        if flag is None:
            self.usage_error(
                f"{arguments[0]!r} is an unexpected argument", f"-A {arguments[0]}" if self.suggests_app_flag else None
            )
        flags = [option for action in actions_of(self) for option in action.option_strings]
        name = flag.partition("=")[0]
        hint = self.flag_hints.get(name if name.startswith("--") else name[:2], "")
        self.usage_error(f"there is no flag {flag!r}", None if hint else nearest(name, flags), hint)

    def usage_error(self, message: str, suggestion: str | None, fallback_hint: str = "") -> NoReturn:
        """Print a usage error and exit with status 2.

        The error includes "Did you mean …?" if there is a `suggestion`, and otherwise the text `fallback_hint`.
        """
        hint = f"Did you mean {suggestion!r}?" if suggestion else fallback_hint
        lines = (f"relet: {printable(message)}", *([hint] if hint else []), f"See: {self.prog} --help")
        self.exit(2, "\n  ".join(lines) + "\n")


class _HelpAll(argparse.Action):
    def __call__(self, parser: Any, *_args: Any, **_kwargs: Any) -> None:
        parser.rare = None
        parser.print_help()
        parser.exit()


_SYNONYMS = {
    "add": ("upsert", "create", "set"),
    "create": ("add",),
    "delete": ("rm",),
    "describe": ("show",),
    "get": ("show",),
    "info": ("show",),
    "new": ("add", "create"),
    "remove": ("rm",),
    "run": ("trigger",),
    "start": ("trigger", "resume"),
    "status": ("ls", "show"),
    "stop": ("pause", "drain", "cancel"),
    "unpause": ("resume",),
}
"""Subcommand names that users know from other tools, mapped to Relet's equivalents for "Did you mean" hints."""


def _formatter(prog: str) -> argparse.HelpFormatter:
    """Create a help formatter that keeps epilogs verbatim, and fits the longest command beside its summary."""
    # Pass the terminal's width explicitly, because argparse would slow down startup by importing shutil to find it.
    # argparse creates a formatter for every flag, even when no help is shown.
    return argparse.RawDescriptionHelpFormatter(
        prog, max_help_position=30, width=(terminal_width(sys.stdout) or 80) - 2
    )


class Subcommands:
    """The subcommands of a parser. If `required` is true, the user must give one of them."""

    def __init__(self, parser: Parser, *, required: bool = True) -> None:
        self._parser = parser
        self._action = parser.add_subparsers(
            metavar="COMMAND", required=required, parser_class=Parser, title="commands"
        )

    def add(self, name: str, summary: str, run: StoreHandler | None = None) -> Parser:
        """Add a subcommand with its one-line help. Pass the handler as `run` if the subcommand uses the store."""
        aliases = ["list"] if name == "ls" else []
        added = self._action.add_parser(
            name, aliases=aliases, help=summary, summary=summary[:1].upper() + summary[1:] + "."
        )
        # Show the subcommand in the help as `ls` and not as `ls (list)`, because programs parse the help text.
        label_last_subcommand(self._action, name)
        self._parser.subcommands.append(added)
        return added if run is None else added.set_store_handler(run)


def printable(text: str) -> str:
    """Escape control characters, so that an arbitrary command-line argument is safe to print on a terminal."""
    return "".join(c if c.isprintable() or c == "\n" else ascii(c)[1:-1] for c in text)


def _suggest_choice(word: str, known: list[str]) -> str | None:
    """Return the choice that the user probably meant by `word`: one with a similar spelling, or a known synonym."""
    from relet.job.state import STATE_SYNONYMS

    synonyms = (*_SYNONYMS.get(word, ()), STATE_SYNONYMS.get(word.lower()))
    return nearest(word, known) or next((synonym for synonym in synonyms if synonym in known), None)


def positive_int(text: str) -> int:
    text = re.sub(r"(?<=\d),(?=\d{3}\b)", "", text.strip())
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of at least 1")
    return int(text)


def add_limit_flag(parser: FlagGroup, nouns: str, default: int, flag: str = "--limit") -> None:
    """Add the flag that caps how many `nouns` a command lists or creates."""
    parser.add_argument(flag, type=positive_int, default=default, metavar="N", help=f"at most N {nouns} ({default})")


def add_output_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags of every command that prints data, such as `--json`."""
    group = parser.add_argument_group("output")
    form = group.add_mutually_exclusive_group()
    form.add_argument(
        "--json", dest="form", action="store_const", const="json", default="text", help="print one JSON object"
    )
    form.add_argument(
        "--jsonl", dest="form", action="store_const", const="jsonl", help="print one JSON object per line"
    )
    add_message_flags(group)


def add_message_flags(group: FlagGroup) -> None:
    """Add `--quiet` and `--no-color`, which every command accepts."""
    group.add_argument("--quiet", action="store_true", help="print only data and errors")
    group.add_argument("--no-color", action="store_true", help="print no colours, as with NO_COLOR")


def add_store_flags(parser: argparse.ArgumentParser) -> None:
    """Add `--url` and `--app`, which every command that opens the store accepts."""
    group = parser.add_argument_group("store")
    group.add_argument("--url", metavar="URL", help="the store's URL; use RELET_URL if it contains a password")
    group.add_argument("-A", "--app", metavar="MODULE[:ATTR]", help="the App to load (or set RELET_APP)")


def add_confirmation_flags(parser: argparse.ArgumentParser) -> None:
    """Add the confirmation flags of commands that change many items at once."""
    group = parser.add_argument_group("safety")
    group.add_argument("--dry-run", action="store_true", help="show what would be changed, and change nothing")
    group.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    group.add_argument("--no-input", action="store_true", help="fail instead of asking for confirmation")
