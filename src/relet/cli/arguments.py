"""Parse a task's arguments from the command line: `name=value` pairs, positional values, or one JSON object."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from inspect import Parameter, Signature
from typing import Any, TextIO, cast

from relet.cli.parser import Parser
from relet.codec import parse_argument_text, parse_json
from relet.errors import UsageError
from relet.formats.redact import redact_signature
from relet.formats.textsafe import shown

HELP = """\
arguments of the task:
  name=value        converted by the parameter's type hint; without one, JSON if possible, otherwise text
  name:=value       always parsed as JSON
  value             values without a name fill the parameters in order
  '{"name": ...}'   one JSON object with all arguments; - reads it from stdin
"""

_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)


def add_task_arguments(parser: Parser, nargs: str | None = None) -> None:
    """Add the positional arguments for a task's name and its arguments."""
    parser.epilog = HELP
    parser.add_argument("task", nargs=nargs, help="name of the task; the part after the last dot is enough")
    parser.add_argument("arguments", nargs="*", metavar="ARG", help="arguments of the task; see below")


def read_arguments(words: Sequence[str], signature: Signature | None, stdin: TextIO) -> dict[str, Any]:
    """Parse the words into JSON-compatible arguments by name. Raises UsageError if they are invalid.

    Positional values are accepted only if the task's `signature` is known.
    """
    if words == ["-"]:
        return _read_stdin(stdin)
    if len(words) == 1 and words[0].lstrip().startswith("{"):
        return parse_arguments_object(words[0], "the argument")
    arguments: dict[str, Any] = {}
    unnamed: list[str] = []
    for word in words:
        name, equals, value = word.partition("=")
        as_json = name.endswith(":")
        name = name.removesuffix(":")
        if equals and name.isidentifier():
            _add_argument(
                arguments, name, parse_json(value, name) if as_json else parse_argument_text(value, name, signature)
            )
        else:
            unnamed.append(word)
    for name, value in zip(_positional_names(unnamed, signature, arguments), unnamed, strict=True):
        _add_argument(arguments, name, parse_argument_text(value, name, signature))
    return arguments


def _read_stdin(stdin: TextIO) -> dict[str, Any]:
    text = stdin.buffer.read() if hasattr(stdin, "buffer") else stdin.read()
    try:
        return parse_arguments_object(text, "stdin")
    except UsageError as error:
        if len(text.strip().splitlines()) > 1:
            raise UsageError(f"{error} For CSV or JSON Lines, use: relet enqueue TASK --file -") from None
        raise


def _add_argument(arguments: dict[str, Any], name: str, value: object) -> None:
    if name in arguments:
        raise UsageError(f"Argument {name!r} was given twice.")
    arguments[name] = value


def _positional_names(unnamed: Sequence[str], signature: Signature | None, arguments: Mapping[str, Any]) -> list[str]:
    """Return the names of the parameters that the positional values fill."""
    parameters = signature.parameters.values() if signature else ()
    names = [p.name for p in parameters if p.kind in _POSITIONAL and p.name not in arguments]
    if len(unnamed) > len(names):
        extra = shown(unnamed[len(names)])
        if signature is None:
            raise UsageError(
                f"The argument {extra} has no name. Positional arguments need the task's signature, but the task's "
                "code is not loaded. Write name=value."
            )
        raise UsageError(
            f"The argument {extra} is one argument too many. The task's signature is {redact_signature(signature)}."
        )
    return names[: len(unnamed)]


def parse_arguments_object(text: str | bytes, where: str) -> dict[str, Any]:
    """Parse a JSON object that maps argument names to values. Raises UsageError for anything else."""
    value = parse_json(text, where)
    if not isinstance(value, dict):
        raise UsageError(
            f'{where}: {shown(text)} is not a JSON object of arguments by name. Write it like {{"user_id": 7}}.'
        )
    return cast("dict[str, Any]", value)
