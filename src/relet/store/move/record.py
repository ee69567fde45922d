"""The record that each of the two stores keeps about a move."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from relet.store.db.moved import REFUSAL_PREFIX


class Phase(StrEnum):
    """How far a move has come in one store. The first three phases are the source's, and the others the target's."""

    LEAVING = "leaving"
    """The source is closed, and the move can still be rolled back."""
    SWITCHED = "switched"
    """The target is responsible for the jobs, but still needs the source for the history."""
    LEFT = "left"
    """Nothing in this store is needed any more."""
    FILLING = "filling"
    """The target is closed, and has an incomplete copy."""
    VERIFIED = "verified"
    """The target is closed, and has a correct copy of the unfinished work."""
    OPEN = "open"
    """The target takes work, and the history is being copied."""


TARGET_PHASES = (Phase.FILLING, Phase.VERIFIED, Phase.OPEN)
ABOVE_ALL_IDS = b"\xff" * 16
LOWEST_ID = bytes(16)


class MoveRecord(msgspec.Struct, frozen=True):
    """A store's part in a move. Every write of a move first checks that this record is unchanged."""

    phase: Phase
    move_id: str
    """Identifies one closing of the source. A copy is valid only as long as the source has stayed closed."""
    origin: str
    """The identity of the source, from its table `origin`."""
    other_url: str
    """The URL of the other store, without secrets."""
    copy_id: str = ""
    """Identifies one attempt to fill the target. At the switch, the source records which attempt may be opened."""
    history_below: bytes = ABOVE_ALL_IDS
    """The history with lower ids than this has not been copied yet."""

    def in_phase(self, phase: Phase) -> MoveRecord:
        return msgspec.structs.replace(self, phase=phase)

    @property
    def refusal(self) -> str:
        """The error message for users of the store, or an empty string if the store is open."""
        if self.phase is Phase.OPEN:
            return ""
        if self.phase in TARGET_PHASES:
            return (
                f"{REFUSAL_PREFIX} until the jobs of {self.other_url} have arrived. Nothing was written. "
                "Try again shortly. If the move was interrupted, run the same relet move command again."
            )
        return (
            f"{REFUSAL_PREFIX}, and {self.other_url} replaces it. Nothing was written. "
            "Change the store URL of this program, and restart it."
        )
