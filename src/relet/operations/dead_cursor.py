"""The cursor of the list of dead letters, which is sorted by the time of failure.

A script often retries or deletes the letters of one page before it reads the next, so the cursor must carry the time.
Clients expect it in the form of a job id. It therefore has the digits of a UUID, with the version 8 as its mark.
Beside the time, it has room for those digits of the job's id that order the letters of one microsecond.
"""

from __future__ import annotations

from uuid import UUID

from relet.records.dead import DeadJob
from relet.records.formatting import to_epoch_us
from relet.store.port.rows import DeadPosition
from relet.store.port.store import Store

_VERSION_DIGIT = 12
_TIME_DIGITS = 13
_CHOSEN_ID = "f"
"""Precedes the digits of an id that the application has chosen. Relet's own ids omit their two constant digits instead."""


def cursor_after(letter: DeadJob) -> UUID:
    """Return the cursor for the letters that follow this one."""
    job_id = letter.id.hex
    if letter.id.version is None:  # It may be a serial number, whose first digits say nothing.
        return letter.id
    is_own = letter.id.version == 7 and job_id.startswith("0")
    id_digits = _without_version(job_id)[1:] if is_own else _CHOSEN_ID + job_id
    return _with_version("8", f"{to_epoch_us(letter.failed_at):0{_TIME_DIGITS}x}{id_digits}")


def position_of(store: Store, cursor: UUID) -> DeadPosition:
    """Return where a page begins. `cursor` is a result of `cursor_after`, or the id of the previous page's last job."""
    if letter := store.insights.dead_letter(cursor.bytes):
        return DeadPosition(letter.failed_at, letter.job_id)
    if cursor.hex[_VERSION_DIGIT] == "8":
        return _decode(cursor)
    # That job is no longer dead, so begin early enough to include all older jobs.
    return DeadPosition(store.insights.latest_failure_below(cursor.bytes) or 0, cursor.bytes)


def _decode(cursor: UUID) -> DeadPosition:
    digits = _without_version(cursor.hex)
    failed_at = int(digits[:_TIME_DIGITS], 16)
    id_digits = digits[_TIME_DIGITS:]
    if id_digits.startswith(_CHOSEN_ID):
        return DeadPosition(failed_at, bytes.fromhex(id_digits[1:].ljust(32, "0")))
    return DeadPosition(failed_at, _with_version("7", f"0{id_digits}").bytes)


def _without_version(uuid: str) -> str:
    return uuid[:_VERSION_DIGIT] + uuid[_VERSION_DIGIT + 1 :]


def _with_version(version: str, digits: str) -> UUID:
    """Build a UUID from hexadecimal digits, which are cut or padded to fit."""
    return UUID((digits[:_VERSION_DIGIT] + version + digits[_VERSION_DIGIT:]).ljust(32, "0")[:32])
