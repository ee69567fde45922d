"""The stored form of a job's streamed text, and the rules that decide which of it still counts.

A stream is a series of rows that never change. Each row is a JSON list of entries. Text belongs to a *part*, which is
what a job or a step has written between two checkpoints. A part is withdrawn if its work is to be done again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

BEFORE_FIRST_ROW = -2_000_000_000
AFTER_LAST_ROW = -1_000_000_000
"""The rows are log lines whose numbers lie between these two. Change them together with `store/sql/streams.sql`."""

NO_CHECKPOINT = ""
"""The digest for a run that has asked for its checkpoint, and found none."""


class _Entry(msgspec.Struct, array_like=True, tag=str.lower):
    pass


class Begin(_Entry):
    """Starts a part. `step` is "" in a plain job, and `round` and `seq` give a step's place in its flow."""

    step: str
    round: int = 0
    seq: int = 0
    checkpoint: str | None = None
    """The digest of the checkpoint that the part follows, or None if the run has not used one yet."""
    resumed_from: str | None = None
    """The digest of the checkpoint that the run has loaded, in the first part since then."""


class Text(_Entry):
    """Adds to the latest part of a step. With `cut`, the rest of that part is missing."""

    step: str
    text: str
    cut: bool = False


class Keep(_Entry):
    """Lets the latest part of a step outlive this claim, because a later run will skip the work that wrote it."""

    step: str


class Withdraw(_Entry):
    """Takes back the latest part of a step."""

    step: str


class Reset(_Entry):
    """Takes back the text of a round's steps from the number `seq` on, which an operator has asked to run again."""

    round: int
    seq: int


Entry = Begin | Text | Keep | Withdraw | Reset

decode_row = msgspec.json.Decoder(list[Entry]).decode


class Change(NamedTuple):
    """A change to the text that a page shows."""

    at: tuple[int, int, int]
    """The claim number, the row's number, and the number of this change within the row. All readers agree on it."""
    part: str
    text: str = ""
    replaces: bool = True
    cut: bool = False


class _Part(NamedTuple):
    name: str
    begin: Begin


class Parts:
    """Turns the rows of a stream into changes. It keeps no text, so a row with only `Text` entries may be skipped."""

    def __init__(self) -> None:
        self._by_step: dict[str, list[_Part]] = {}
        self._counts = Counter[str]()
        self._latest: dict[str, str] = {}
        """The name of each step's latest part."""
        self._unfinished: dict[str, str] = {}
        """Those of the latest parts that the next claim withdraws."""
        self._epoch = 0

    def apply(self, epoch: int, n: int, entries: Iterable[Entry]) -> list[Change]:
        """Take the next row, and return what it changes."""
        changes = self.reach_claim(epoch)
        edits = [edit for entry in entries for edit in self._edits(entry)]
        return changes + [Change((epoch, n, number), *edit) for number, edit in enumerate(edits, 1)]

    def reach_claim(self, epoch: int) -> list[Change]:
        """Withdraw what an earlier run has left unfinished. So a rerun need not know whether that run has streamed."""
        if epoch <= self._epoch:
            return []
        names = self._unfinished.values()
        changes = [Change((self._epoch, AFTER_LAST_ROW, number), name) for number, name in enumerate(names, 1)]
        self._epoch, self._unfinished = epoch, {}
        return changes

    def _edits(self, entry: Entry) -> Iterator[tuple[str, str, bool, bool]]:
        emptied: list[str] = []
        match entry:
            case Begin(step):
                emptied = [*self._remove_repeated(entry), name := self._name_for(entry)]
                self._latest[step] = self._unfinished[step] = name
            case Reset():
                emptied = self._reset(entry)
            case _ if entry.step not in self._latest:
                pass  # The beginning of this part has been deleted with an old round.
            case Text(step, text, cut):
                yield self._latest[step], text, False, cut
            case Keep(step):
                self._unfinished.pop(step, None)
            case Withdraw(step):
                self._unfinished.pop(step, None)
                emptied = [self._latest[step]]
        yield from ((name, "", True, False) for name in emptied)

    def _remove_repeated(self, begin: Begin) -> list[str]:
        """Remove the parts that followed the checkpoint from which a run resumes, and return their names."""
        if begin.resumed_from is None:
            return []
        parts = self._by_step.get(begin.step, [])
        repeated = [part for part in parts if part.begin.checkpoint is not None]
        if begin.resumed_from != NO_CHECKPOINT:
            # Text is stored before its checkpoint, which may then have been rolled back, or lost in a crash.
            repeated = [part for part in repeated[-1:] if part.begin.checkpoint == begin.resumed_from]
        for part in repeated:
            parts.remove(part)
        return [part.name for part in repeated]

    def _name_for(self, begin: Begin) -> str:
        """Name a part. A new try reuses the name of the earlier one, and so keeps its place on the page."""
        parts = self._by_step.setdefault(begin.step, [])
        if begin.checkpoint is None and (earlier := [part for part in parts if part.begin.checkpoint is None]):
            return earlier[0].name
        self._counts[begin.step] += 1
        count = self._counts[begin.step]
        parts.append(_Part(begin.step if count == 1 else f"{begin.step}@{count}", begin))
        return parts[-1].name

    def _reset(self, reset: Reset) -> list[str]:
        steps = [
            step
            for step, parts in self._by_step.items()
            if parts[-1].begin.round == reset.round and parts[-1].begin.seq >= reset.seq
        ]
        return [part.name for step in steps for part in self._by_step.pop(step)]
