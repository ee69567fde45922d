"""Work out what has become of each task, from the ledger and from what the broker still has."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Sequence
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple


class Entry(NamedTuple):
    """One line of the ledger."""

    event: str
    name: str
    """The id of a task, or the name of a worker."""
    time: float
    pid: int


class Stored(NamedTuple):
    """The ids of the tasks that a broker still has."""

    unfinished: Collection[str]
    dead: Collection[str] = ()


class Fate(StrEnum):
    """What has become of a task that did not simply run once."""

    LOST = "lost silently"
    FAILED = "failed"
    HELD = "stuck"
    RERUN = "rerun"
    FINISHED_TWICE = "finished twice"
    FINISHED_BUT_FAILED = "finished but failed"
    FINISHED_BUT_HELD = "finished but stuck"


class Result(NamedTuple):
    """The outcome of one trial. Its times are seconds since the end of the fault."""

    sent: int
    fates: dict[Fate, int]
    restarts: int
    """How often a worker has died and was started again."""
    recovered_after: float | None
    """The time of the last failure or repeated start, if there was any."""
    resumed_after: float | None
    """The time at which the first task that was sent after the fault had finished, if any has."""


def read_ledger(file: Path) -> list[Entry]:
    """Return the complete lines of a ledger."""
    return [Entry(*json.loads(line)) for line in file.read_text().split("\n")[:-1]]


def evaluate(entries: Sequence[Entry], stored: Stored, fault_end: float, restarts: int = 0) -> Result:
    """Count the fates of the tasks that the broker has accepted."""
    counts = Counter((entry.event, entry.name) for entry in entries)
    sent = {entry.name: entry.time for entry in entries if entry.event == "sent"}
    fates = Counter(_fate(name, counts, stored) for name in sent)
    recoveries = [
        entry.time
        for entry in entries
        if entry.event == "failed" or (entry.event == "began" and counts["began", entry.name] > 1)
    ]
    resumptions = [each.time for each in entries if each.event == "finished" and sent.get(each.name, 0) > fault_end]
    return Result(
        len(sent),
        {fate: fates[fate] for fate in Fate if fates[fate]},
        restarts,
        max(recoveries) - fault_end if recoveries else None,
        min(resumptions) - fault_end if resumptions else None,
    )


def _fate(name: str, counts: Counter[tuple[str, str]], stored: Stored) -> Fate | None:
    has_failed = counts["failed", name] or name in stored.dead
    is_held = name in stored.unfinished
    if not counts["finished", name]:
        return Fate.FAILED if has_failed else Fate.HELD if is_held else Fate.LOST
    if counts["finished", name] > 1:
        return Fate.FINISHED_TWICE
    if has_failed or is_held:
        return Fate.FINISHED_BUT_FAILED if has_failed else Fate.FINISHED_BUT_HELD
    return Fate.RERUN if counts["began", name] > 1 else None
