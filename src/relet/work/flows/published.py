"""Decide which of the values that a flow publishes are news, and which only its replay repeats.

Each value is stored with its position, which is the number of the furthest record that the flow had reached.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Sequence

from relet.codec import encode_value
from relet.errors import UsageError
from relet.job.steps import StepRow
from relet.settings import Settings


class PublishedValues:
    """The values that the current round of a flow has published, by name."""

    def __init__(self) -> None:
        self.unsaved: dict[str, tuple[int, str]] = {}
        """The position and the JSON of each value that differs from the stored one."""
        self._stored: dict[str, str | None] = {}
        self._positions: dict[str, int] = {}
        """The positions of the stored values that come from earlier runs."""

    def load(self, values: Sequence[StepRow], records: Sequence[StepRow]) -> None:
        """Take over the values of earlier runs. `records` are the flow's steps and waits, in order."""
        # A position can be that of a wait which has since been deleted, and which no replay would reach.
        reachable = [0, *(record.seq for record in records)]
        self._positions = {row.key: reachable[bisect(reachable, row.seq) - 1] for row in values}
        self._stored = {row.key: row.value for row in values}

    def publish(self, name: str, value: object, position: int, settings: Settings, max_bytes: int) -> None:
        """Note a value, unless an earlier run has replaced it further on. Raises PayloadError or UsageError."""
        if self._positions.get(name, 0) > position:
            return
        text = encode_value(value, f"the published value {name!r}", max_bytes=max_bytes)
        if self._stored.get(name) == text:
            self.unsaved.pop(name, None)
            return
        self.unsaved[name] = position, text
        self._stored.setdefault(name, None)
        if len(self._stored) > settings.max_flow_records:
            raise UsageError(
                f"This flow has published values under {settings.max_flow_records:,} names, which is the limit "
                "(max_flow_records). Increase that setting and retry the flow, and restart it regularly with flow.again."
            )

    def may_be_outdated(self, replayed_seq: int) -> bool:
        """Return whether the rest of the replay may still replace an unsaved value.

        That happens if a deploy has inserted a step before it, because the new step has the highest number.
        """
        return any(self._positions.get(name, 0) > replayed_seq for name in self.unsaved)

    def take_unsaved(self) -> dict[str, tuple[int, str]]:
        """Return the unsaved values, which now count as stored. The run must end if their write fails."""
        taken, self.unsaved = self.unsaved, {}
        for name, (_, text) in taken.items():
            self._stored[name] = text
            self._positions.pop(name, None)
        return taken
