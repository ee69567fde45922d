"""Run a command line: find the command, import it, run it, report errors and return the exit status."""

from __future__ import annotations

import gc
import os
import sys
import warnings
from argparse import Namespace
from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING

from relet.cli.commands import BY_NAME, COMMANDS, GROUPS, NEED_POSIX, SUGGESTED_COMMANDS
from relet.cli.parser import Parser, Subcommands

if TYPE_CHECKING:
    from relet.cli.output import Output

_DESCRIPTION = "Background jobs and durable workflows that survive a crashed worker."
_EPILOG = """\
exit status:
  0 ok   1 the job failed   2 usage   3 not found   4 refused   5 store unreachable   6 unhealthy
  124 timed out   130 interrupted by force
"""


def build(wanted: str | None = None) -> Parser:
    """Build the argument parser, importing as few command modules as possible.

    If `wanted` is a command's name, only that command is imported and added. If it is "*", all commands are. For any
    other value, the parser gets only each command's name and summary, which is enough for help and typo suggestions.
    """
    parser = Parser("relet", _DESCRIPTION, epilog=_EPILOG)
    parser.add_argument("--version", action="store_true", help="print the version")
    subcommands = Subcommands(parser)
    for command in (BY_NAME[wanted],) if wanted in BY_NAME else COMMANDS:
        added = subcommands.add(command.name, command.summary)
        if wanted in (command.name, "*") and not _platform_refusal(command.name):
            module, _, function = command.module.partition(":")
            getattr(import_module(f"relet.cli.{module}"), function or "configure")(added)
            added.add_shared_flags()
    return parser


def _platform_refusal(command: str) -> str:
    """Return an error message if this operating system does not support the command, or else ""."""
    if command not in NEED_POSIX:
        return ""
    from relet.runtime.platform.processes import refusal

    return refusal(f"`relet {command}`", NEED_POSIX[command])


_OPTIONS = (
    "options:",
    "  -h, --help  show this help; for a command: relet COMMAND --help",
    "  --version   print the version",
)


def overview() -> str:
    """Return the text of `relet --help`, which lists the commands in groups."""
    width = max(map(len, BY_NAME))
    lines = ["usage: relet COMMAND …", "", _DESCRIPTION]
    for title, names in GROUPS:
        lines += ["", f"{title}:", *(f"    {name:{width}}  {BY_NAME[name].summary}" for name in names)]
    return "\n".join([*lines, "", *_OPTIONS, "", _EPILOG])


def run(argv: Sequence[str] | None) -> int:
    """Run a command and return its exit status. See `relet.cli.main`."""
    arguments = list(sys.argv[1:] if argv is None else argv)
    if argv is None:
        sys.excepthook = _print_uncaught
    try:
        if arguments[:1] == ["--version"]:
            arguments = ["version"]
        try:
            args = _parse(arguments or ["--help"])
        finally:
            if argv is None:
                _freeze_imported_modules()
        status = _run_command(args)
        # `gc.freeze` makes the exit faster, but frozen objects are never collected.
        # Skip it if the user's App was imported, so that the user's objects are finalized as usual.
        if argv is None and "relet.app.app" not in sys.modules:
            _freeze_imported_modules()
        return status
    except SystemExit as system_exit:
        return system_exit.code if isinstance(system_exit.code, int) else 0 if system_exit.code is None else 1


def _print_uncaught(_kind: type[BaseException], error: BaseException, _traceback: object) -> None:
    """Print an uncaught exception with secrets redacted, so that a worker that fails to start does not log them."""
    from relet.formats.redact import print_redacted

    print_redacted(error)


def _freeze_imported_modules() -> None:
    """Exclude the imported modules from garbage collection, now and at exit. They live as long as the process."""
    gc.freeze()
    gc.enable()


def _parse(arguments: list[str]) -> Namespace:
    if arguments[0] == "help":
        arguments = [*arguments[1:], "--help"]
    arguments = _with_app_flag_last(arguments)
    first = arguments[0]
    if first in ("-h", "--help"):
        sys.stdout.write(overview())
        raise SystemExit(0)
    parser = build(first)
    if message := _platform_refusal(first):
        parser.exit(2, f"relet: {message}\n")
    if first in SUGGESTED_COMMANDS:
        parser.usage_error(f"command: there is no {first!r}", f"relet {SUGGESTED_COMMANDS[first]}")
    if first.startswith("-"):
        parser.usage_error(f"{first!r} must come after the command", None, f"For example: relet status {first} …")
    args, rest = parser.parse_known_args(arguments)
    if rest:
        args.leaf.reject_arguments(rest)
    args.command_line = arguments
    return args


def _with_app_flag_last(arguments: list[str]) -> list[str]:
    """Accept Celery's order of words, as in `relet -A proj worker`."""
    length = 2 if arguments[0] in ("-A", "--app") else 1 if arguments[0].startswith("--app=") else 0
    if len(arguments) <= length or "--" in arguments:
        return arguments
    return [*arguments[length:], *arguments[:length]]


def _run_command(args: Namespace) -> int:
    from relet.cli.exits import CommandError, Exit, to_command_error
    from relet.cli.output import Output
    from relet.errors import ReletError, ReletWarning

    out = Output.for_process(args)
    try:
        with warnings.catch_warnings():
            # Hide the warning about a faulty SQLite version. `worker`, `status` and `doctor` print their own.
            warnings.filterwarnings("ignore", "SQLite .* can corrupt", ReletWarning)
            status = _call_handler(args, out) or Exit.OK
        out.flush()
    except (CommandError, ReletError) as error:
        problem = error if isinstance(error, CommandError) else to_command_error(error)
        out.error(*problem.lines)
        return problem.status
    except BrokenPipeError:
        _discard_stdout()
        return Exit.OK
    except KeyboardInterrupt:
        out.error("interrupted")
        return Exit.FORCED
    return status


def _call_handler(args: Namespace, out: Output) -> int | None:
    if not args.leaf.has_host:
        return args.run(args, out)
    from relet.cli.host import CommandHost

    with CommandHost(args, out) as host:
        return args.run(host, args, out)


def _discard_stdout() -> None:
    """Redirect stdout to /dev/null after its reader (such as `head`) has exited, so the final flush cannot fail."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
