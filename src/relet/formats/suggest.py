"""Suggest the intended name for a mistyped one ("did you mean"). This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TypeVar

from relet.errors import NotFound

T = TypeVar("T")

MIN_PREFIX_LENGTH = 3
"""A mistyped name needs at least this many letters before a longer name that begins with it is suggested."""


def nearest(word: str, known: Iterable[str], most: int = 3) -> str | None:
    """Return the known name that the user probably meant by `word`, or None if no name is close enough.

    A name qualifies if it begins with `word`, or differs from it by only a few typos. A typo is an extra, missing or
    wrong letter, or two swapped adjacent letters. One typo is allowed in names of up to four letters, two in names of
    up to nine, and three in longer ones, but never more than `most`. Case and leading dashes are ignored.
    """
    typed = _normalize(word)
    names = sorted(set(known))
    candidates = [
        (distance, name)
        for name in names
        if (distance := _edit_distance(typed, _normalize(name))) <= min(most, _allowed_typos(typed, name))
    ]
    if candidates:
        return min(candidates)[1]
    return next((n for n in names if len(typed) >= MIN_PREFIX_LENGTH and _normalize(n).startswith(typed)), None)


def find_task(tasks: Mapping[str, T], name: str) -> T:
    """Return the task with this name, or the only task whose name ends in `.name`. Raises NotFound."""
    if name in tasks:
        return tasks[name]
    ending = [known for known in tasks if known.endswith(f".{name}")]
    if len(ending) == 1:
        return tasks[ending[0]]
    if ending:
        raise NotFound(f"More than one task is called {name!r}: {', '.join(ending)}. Use the full name.")
    known = sorted(tasks)
    by_last_part = {task.rpartition(".")[2]: task for task in known}
    hint = nearest(name, known) or by_last_part.get(nearest(name, by_last_part) or "")
    advice = f"Did you mean {hint}?" if hint else f"There are: {', '.join(known) or 'none'}."
    raise NotFound(f"There is no task {name!r} in this App. {advice}")


def _normalize(name: str) -> str:
    return name.lstrip("-").lower()


def _allowed_typos(typed: str, name: str) -> int:
    length = min(len(typed), len(_normalize(name)))
    return 1 if length <= 4 else 2 if length <= 9 else 3


def _edit_distance(one: str, other: str) -> int:
    """Return the edit distance between two words (optimal string alignment)."""
    before: list[int] = []
    last = list(range(len(other) + 1))
    for n, letter in enumerate(one, 1):
        row = [n]
        for m, other_letter in enumerate(other, 1):
            cost = min(last[m] + 1, row[m - 1] + 1, last[m - 1] + (letter != other_letter))
            if n > 1 and m > 1 and letter == other[m - 2] and one[n - 2] == other_letter:
                cost = min(cost, before[m - 2] + 1)
            row.append(cost)
        before, last = last, row
    return last[-1]
