"""The closest name is suggested for a typo, but not for an unrelated word."""

from __future__ import annotations

import pytest

from relet.formats.suggest import nearest

COMMANDS = (
    "demo",
    "init",
    "worker",
    "workers",
    "enqueue",
    "run",
    "status",
    "top",
    "jobs",
    "dead",
    "queues",
    "completion",
)
FLAGS = ("--state", "--task", "--queue", "--since", "--until", "--limit", "--json", "--url", "--yes", "--dry-run")


@pytest.mark.parametrize(
    ("word", "meant"),
    [
        ("jbos", "jobs"),
        ("worker", "worker"),
        ("wroker", "worker"),
        ("enqeue", "enqueue"),
        ("queue", "queues"),
        ("stauts", "status"),
        ("comp", "completion"),
        ("work", "worker"),
        ("TOP", "top"),
    ],
)
def test_misspelled_or_abbreviated_command_gets_the_closest_command_as_a_suggestion(word: str, meant: str) -> None:
    assert nearest(word, COMMANDS) == meant


@pytest.mark.parametrize("word", ["list", "schedule", "stop", "web", "up", "help", "cancel", "", "x", "supervise"])
def test_unrelated_word_gets_no_suggestion(word: str) -> None:
    assert nearest(word, [name for name in COMMANDS if name != "top"]) is None


@pytest.mark.parametrize("word", ["--statistics", "--user", "--tag", "--lines", "--concurrency", "--dry", "-x", "--"])
def test_leading_dashes_are_ignored_when_suggesting_a_similar_command_line_flag(word: str) -> None:
    assert nearest(word, FLAGS) == {"--dry": "--dry-run", "--tag": None}.get(word)
    assert nearest("--qeue", FLAGS) == "--queue"
    assert nearest("-state", FLAGS) == "--state"
