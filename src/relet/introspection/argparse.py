"""List a parser's arguments and adjust its help, for which argparse has no public API."""

from __future__ import annotations

from argparse import Action, ArgumentParser
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any


def actions_of(parser: ArgumentParser) -> list[Action]:
    return parser._actions


def actions_of_group(group: Any) -> list[Action]:
    return group._group_actions


@contextmanager
def hidden_group(parser: ArgumentParser, hidden: object) -> Generator[None]:
    """Leave an argument group out of any help that is formatted in this block."""
    groups = parser._action_groups
    parser._action_groups = [group for group in groups if group is not hidden]
    try:
        yield
    finally:
        parser._action_groups = groups


def label_last_subcommand(subparsers: Any, label: str) -> None:
    """Set the name under which the help lists the subcommand that was added last."""
    subparsers._choices_actions[-1].metavar = label
