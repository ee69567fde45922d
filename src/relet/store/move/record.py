"""The status of a store's move to another database. The source and the target each save their own."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from relet.store.db.moved import REFUSAL_PREFIX


class Phase(StrEnum):
    """How far a move has come in one store. The first three phases are the source's, and the others the target's."""

    LEAVING = "leaving"
    """The old store refuses work, and the move to the new store can still be rolled back."""
    SWITCHED = "switched"
    """The move is complete: the new store has taken over the jobs. The history may still have to be copied."""
    LEFT = "left"
    """The history has been copied too, so nothing in this old store is needed any more."""
    FILLING = "filling"
    """The new store accepts no work yet, and its copy of the data is incomplete."""
    VERIFIED = "verified"
    """The new store has a verified copy of the unfinished jobs, but accepts no work yet."""
    OPEN = "open"
    """The new store accepts work, while the finished jobs are still being copied to it."""


TARGET_PHASES = (Phase.FILLING, Phase.VERIFIED, Phase.OPEN)
ABOVE_ALL_IDS = b"\xff" * 16
LOWEST_ID = bytes(16)


class MoveRecord(msgspec.Struct, frozen=True):
    """The status of a move between two databases, as saved in one of them.

    Every write of the move first checks that no other process has changed this status.
    """

    phase: Phase
    move_id: str
    """The id of one period in which the source database refuses work, so that `relet move` can copy its jobs.

    If the source accepts work again, its jobs change, and the next such period gets a new id. A copy that was made
    under an older id is therefore known to be out of date.
    """
    origin: str
    """The unique id of the store that is being moved, from its table `origin`."""
    other_url: str
    """The URL of the other store, without secrets."""
    copy_id: str = ""
    """The id of one attempt to copy the data.

    When the target takes over the jobs, the source saves this id to record which copy is the valid one.
    """
    history_below: bytes = ABOVE_ALL_IDS
    """The progress of copying the history: finished jobs with ids below this one are not copied yet."""
    started_at: int = 0
    """When the copy began. Only the target saves this time."""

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
