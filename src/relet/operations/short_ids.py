"""Find jobs, dead letters and batches by their whole id, or by its first or last digits."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice

from relet.errors import NotFound, UsageError
from relet.formats.ids import ID_DIGITS, MIN_DIGITS, SHOWN_DIGITS, ShortId, id_text
from relet.operations.matching import windows
from relet.operations.not_found import look_up
from relet.store.port.page import MAX_PAGE_SIZE, next_id
from relet.store.port.rows import DeadFilter, JobFilter
from relet.store.port.store import Insights, Store


def resolve_job_id(store: Store, text: str) -> str:
    """Return the whole id of the job that the text names.

    Raises UsageError if the text is malformed, and NotFound if no job or more than one job matches.
    """
    if external := find_by_external_id(store.insights, text):
        return id_text(external[0])
    return look_up(store, lambda: _only("job", text, find_jobs(store, _parse(text))))


def resolve_dead_letter_id(store: Store, text: str) -> str:
    """Return the whole id of a dead letter, resolved or not. Raises the same errors as `resolve_job_id`."""
    insights = store.insights
    if external := find_by_external_id(insights, text):
        return id_text(external[0])
    short = _parse(text)

    def newest(before: bytes | None) -> list[bytes]:
        return [row.job_id for row in insights.dead(DeadFilter(resolved=None, before=before, limit=2))]

    def ending() -> Iterator[bytes]:
        return filter(insights.dead_letter, _jobs_ending(store, short))

    return look_up(store, lambda: _only("dead letter", text, _find(short, newest, ending())))


def resolve_batch_id(store: Store, text: str) -> str:
    """Return the whole id of a batch. Raises the same errors as `resolve_job_id`."""
    short = _parse(text)

    def newest(before: bytes | None, limit: int = 2) -> list[bytes]:
        return [row.id for row in store.insights.batches(before=before, limit=limit)]

    def ending() -> Iterator[bytes]:
        before = None
        while page := newest(before, MAX_PAGE_SIZE):
            yield from filter(short.matches, page)
            before = page[-1]

    if len(short.digits) == ID_DIGITS and store.insights.batch(whole := bytes.fromhex(short.digits)):
        return id_text(whole)
    return look_up(store, lambda: _only("batch", text, _find(short, newest, ending())))


def find_by_external_id(insights: Insights, text: str) -> list[bytes]:
    """Return the newest job to which another task library has given this id, or an empty list."""
    return insights.jobs_by_external_id(text, 1) if text and text.isprintable() else []


def find_jobs(store: Store, short: ShortId, has_time: Callable[[], bool] = lambda: True) -> list[bytes]:
    """Return the ids of up to two jobs that match a shortened id. Search newest first, until `has_time()` is false."""
    insights = store.insights
    if len(short.digits) == ID_DIGITS:
        whole = bytes.fromhex(short.digits)
        return [row.id] if (row := insights.job(whole) or insights.job_by_alias(whole)) else []

    def newest(before: bytes | None) -> list[bytes]:
        return [row.id for row in insights.jobs(JobFilter(before=before, limit=2))]

    return _find(short, newest, _jobs_ending(store, short, has_time))


def _find(short: ShortId, newest: Callable[[bytes | None], list[bytes]], ending: Iterator[bytes]) -> list[bytes]:
    """Return up to two full ids that match an abbreviated id. Two matches mean that it is ambiguous.

    The abbreviation is tried as a prefix first, and then as a suffix. The caller supplies both lookups:

    - `newest`: a function that returns the two highest stored ids below a given id.
    - `ending`: an iterator over the stored ids that end with the abbreviation.
    """
    first, last = (bytes.fromhex(short.digits.ljust(ID_DIGITS, filler)) for filler in "0f")
    found = [candidate for candidate in newest(next_id(last)) if candidate >= first] if short.may_be_start else []
    return found if found or first == last or not short.may_be_end else list(islice(ending, 2))


def _jobs_ending(store: Store, short: ShortId, has_time: Callable[[], bool] = lambda: True) -> Iterator[bytes]:
    """Yield the ids that end with these digits. No index supports that search."""
    for _, least, before, _ in windows(store, None):
        found = list(filter(short.matches, store.insights.job_ids_ending(short.digits[-SHOWN_DIGITS:], least, before)))
        yield from found
        # Stop at the first match: twelve hex digits are 48 random bits, so a second match is very unlikely.
        if (found and len(short.digits) >= SHOWN_DIGITS) or not has_time():
            return


def _parse(text: str) -> ShortId:
    if (short := ShortId.parse(text)) is None:
        raise UsageError(
            f"{text!r} is not a job id. Give the whole id, or at least its first or last {MIN_DIGITS} digits."
        )
    return short


def _only(noun: str, text: str, matches: list[bytes]) -> str:
    digits = _parse(text).digits
    given_id = id_text(bytes.fromhex(digits)) if len(digits) == ID_DIGITS else repr(text)
    if not matches:
        raise NotFound(f"There is no {noun} {given_id}. If it finished long ago, it may have been deleted.")
    if len(matches) > 1:
        begins_or_ends = "begins" if matches[0].hex().startswith(digits) else "ends"
        matching_ids = ", ".join(map(id_text, matches))
        raise NotFound(
            f"More than one {noun} {begins_or_ends} with {given_id}: {matching_ids}, … Give more digits of the id."
        )
    return id_text(matches[0])
