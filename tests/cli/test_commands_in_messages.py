"""Every command and flag that a text in the source names is one of the real program."""

from __future__ import annotations

import ast
import re
from argparse import ArgumentParser, _SubParsersAction
from collections.abc import Iterator
from functools import cache
from html import unescape
from pathlib import Path

import pytest

import relet
from relet.cli.commands import SUGGESTED_COMMANDS
from relet.cli.program import build

SOURCE = Path(relet.__file__).parent
VALUE = "VALUE"
"""Stands for an expression in an f-string or a template."""

_MENTION = re.compile(r"(?<![\w./=-])relet ((?:(?!relet )(?![.,;:?]\s)[^`)\n<])+)")
_FLAG = re.compile(r"(?<![\w-])--[a-z][a-z-]*[a-z](?![\w-])")
_ONLY_FLAGS = re.compile(r"(-\S+ ?)+")
OTHER_PROGRAMS_FLAGS = {
    *("--clean", "--csv"),  # PostgreSQL's tools
    *("--force-reinstall", "--only-binary", "--outdated", "--upgrade"),  # pip
    *("--password", "--token"),  # examples of secrets
    "--forwarded-allow-ips",  # uvicorn
    "--module",  # gevent
    "--now",  # systemctl
    "--scheduler",  # Celery
}


def texts_of(path: Path) -> Iterator[tuple[int, str]]:
    """Yield each string of a module, or each line of a template, with its line number."""
    source = path.read_text("utf-8")
    if path.suffix == ".html":
        lines = (unescape(re.sub(r"\{\{.*?\}\}", VALUE, line)) for line in source.splitlines())
        yield from enumerate(lines, 1)
        return
    nodes = list(ast.walk(ast.parse(source)))
    parts = {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    for node in nodes:
        if isinstance(node, ast.JoinedStr):
            pieces = (str(part.value) if isinstance(part, ast.Constant) else VALUE for part in node.values)
            yield node.lineno, "".join(pieces)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in parts:
            yield node.lineno, node.value


@cache
def program() -> ArgumentParser:
    return build("*")


def subcommands_of(parser: ArgumentParser) -> dict[str, ArgumentParser]:
    return next((action.choices for action in parser._actions if isinstance(action, _SubParsersAction)), {})


def flags_below(parser: ArgumentParser) -> set[str]:
    return set(parser._option_string_actions).union(*map(flags_below, subcommands_of(parser).values()))


@cache
def all_flags() -> set[str]:
    return flags_below(program()) | OTHER_PROGRAMS_FLAGS


def flaws(text: str) -> Iterator[str]:
    for mention in _MENTION.findall(text):
        parser = program()
        for word in mention.rstrip(".").split():
            if not (choices := subcommands_of(parser)) or not re.fullmatch("[a-z][a-z-]*", word):
                break
            if word not in choices:
                yield f"`{parser.prog}` has no command {word}"
                break
            parser = choices[word]
        yield from (f"`{parser.prog}` has no flag {flag}" for flag in set(_FLAG.findall(mention)) - flags_below(parser))
    if not _ONLY_FLAGS.fullmatch(text):  # Such a text declares flags, or looks for those of another program.
        yield from (f"no command has the flag {flag}" for flag in set(_FLAG.findall(text)) - all_flags())


@pytest.mark.slow
def test_commands_and_flags_in_the_source_exist() -> None:
    found = [
        f"{path.relative_to(SOURCE)}:{line}: {flaw}"
        for path in sorted((*SOURCE.rglob("*.py"), *SOURCE.rglob("*.html")))
        for line, text in texts_of(path)
        for flaw in flaws(text)
    ]
    assert not found, "\n".join(found)


def test_suggested_commands_exist() -> None:
    assert not [flaw for command in SUGGESTED_COMMANDS.values() for flaw in flaws(f"relet {command}")]


@pytest.mark.parametrize(
    "text",
    [
        "Give that step to --from; `relet flows show VALUE` lists them.",
        "Try again with: relet dead retry VALUE --waiting-for x",
        "To see them: relet letters",
        "To include them, add --everything.",
    ],
)
def test_check_detects_an_unknown_command_or_flag(text: str) -> None:
    assert list(flaws(text))
