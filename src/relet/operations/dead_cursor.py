"""The cursor of the list of dead letters, which is sorted by the time of failure.

A script often retries or deletes the letters of one page before it reads the next, so the cursor must carry the time.
Clients expect it in the form of a job id. It is therefore a UUID of version 8, which RFC 9562 leaves to applications.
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


def cursor_after(letter: DeadJob) -> UUID:
    """Return the cursor for the letters that follow this one. An id that Relet has not made is its own cursor."""
    job_id = letter.id.hex
    if job_id[0] != "0" or job_id[_VERSION_DIGIT] != "7":
        return letter.id
    return _with_version("8", f"{to_epoch_us(letter.failed_at):0{_TIME_DIGITS}x}{_without_version(job_id)[1:]}")


def position_of(store: Store, cursor: UUID) -> DeadPosition:
    """Return where a page begins. `cursor` is a result of `cursor_after`, or the id of the previous page's last job."""
    if letter := store.insights.dead_letter(cursor.bytes):
        return DeadPosition(letter.failed_at, letter.job_id)
    if cursor.hex[_VERSION_DIGIT] == "8":
        digits = _without_version(cursor.hex)
        return DeadPosition(int(digits[:_TIME_DIGITS], 16), _with_version("7", f"0{digits[_TIME_DIGITS:]}").bytes)
    # That job is no longer dead, so begin early enough to include all older jobs.
    return DeadPosition(store.insights.latest_failure_below(cursor.bytes) or 0, cursor.bytes)


def _without_version(uuid: str) -> str:
    return uuid[:_VERSION_DIGIT] + uuid[_VERSION_DIGIT + 1 :]


def _with_version(version: str, digits: str) -> UUID:
    """Build a UUID from hexadecimal digits, which are cut or padded to fit."""
    return UUID((digits[:_VERSION_DIGIT] + version + digits[_VERSION_DIGIT:]).ljust(32, "0")[:32])
