"""The progress of `relet move`, which moves a store to another database. Each database saves its own status."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from relet.job.stored_texts import STORE_MOVED_PREFIX


class Phase(StrEnum):
    """The stage that a move between two databases has reached, as saved in one of them.

    The source goes through LEAVING, SWITCHED and LEFT. The target goes through FILLING, VERIFIED and OPEN.
    """

    LEAVING = "leaving"
    """The move has begun, and the old store refuses work. It is still possible to abort the move."""
    SWITCHED = "switched"
    """`relet move` has switched from this store to the new one, but may not have copied all finished jobs yet."""
    LEFT = "left"
    """All jobs, including the finished ones, have been copied to the new store. This old store is no longer needed."""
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
    """The progress of `relet move`, which copies a store to another database. Each database saves its own record.

    Before each write, the command checks that no other process has changed the record.
    """

    phase: Phase
    move_id: str
    """A new id for each attempt of `relet move`, created when the source database stops accepting work.

    After an attempt is rolled back, the source accepts work again and its jobs change. The id lets the next attempt
    recognize that the data copied earlier is out of date.
    """
    origin: str
    """The unique id of the store that is being moved, from its table `origin`."""
    other_url: str
    """The URL of the other store, without secrets."""
    copy_id: str = ""
    """Identifies one copy of the jobs in the new database. A move that has to start copying again gets a new id.

    When the new database takes over, the old one saves this id too, to record which copy replaced it.
    """
    history_below: bytes = ABOVE_ALL_IDS
    """Finished jobs with an id below this one have not been copied to the new database yet."""
    started_at: int = 0
    """When copying to the new database began. This time is saved only in the new database."""

    def in_phase(self, phase: Phase) -> MoveRecord:
        return msgspec.structs.replace(self, phase=phase)

    @property
    def refusal(self) -> str:
        """The error message for callers while `relet move` blocks this database, or "" if it accepts work."""
        if self.phase is Phase.OPEN:
            return ""
        if self.phase in TARGET_PHASES:
            return (
                f"{STORE_MOVED_PREFIX} until the jobs of {self.other_url} have arrived. Nothing was written. "
                "Try again shortly. If the move was interrupted, run the same relet move command again."
            )
        return (
            f"{STORE_MOVED_PREFIX}, and {self.other_url} replaces it. Nothing was written. "
            "Change the store URL of this program, and restart it."
        )
