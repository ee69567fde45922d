"""Find the jobs that another task library has linked by its own ids, such as the members of a Celery chord.

A failed chord is also summed up, for the page of one of its members. This needs no Celery in the process.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from relet.formats.hidden_argument import HIDDEN_ARGUMENT
from relet.job.job import options_of
from relet.job.state import State
from relet.store.port.adapters import Relative, celery_chord_key
from relet.store.port.page import next_id
from relet.store.port.rows import DeadFilter, JobRow
from relet.store.port.store import Insights, Store

MAX_MEMBERS = 10_000
MAX_DEAD_LETTERS = 100


def members_of(insights: Insights, external_id: str, limit: int) -> list[bytes]:
    """Return up to `limit` jobs that belong to a group with this id, or that precede a task with it.

    If there are more, the dead letters come first, because they are what holds the rest up.
    """
    members = insights.jobs_related_to(external_id, MAX_MEMBERS)
    if len(members) > limit:
        letters = insights.dead(DeadFilter(resolved=None, before=next_id(members[-1]), limit=MAX_DEAD_LETTERS))
        dead = {letter.job_id for letter in letters}
        members.sort(key=lambda member: member not in dead)
    return members[:limit]


def external_ids_of(job: JobRow) -> list[str]:
    """Return the ids by which a job is linked to others."""
    options = options_of(job.options)
    return [*options.related_ids, options.external_id] if options.external_id else []


# ── Failed chords ──


MAX_READ = 1_000
"""How many members, and how many dead letters, are read. A larger chord is summed up from its counter."""
_FAILED = (State.DEAD, State.CANCELLED)


class ChordSummary(NamedTuple):
    """The state of a chord whose body has not been sent."""

    body: str
    """The name of the task that should follow the members, or "" if that is unknown."""
    size: int | None
    """The number of members, or None if neither they nor Relet's result backend can tell."""
    succeeded: int
    is_exact: bool
    """False if `succeeded` was derived from the number of ended members, and so may include failures that were not read."""


class _Chord(NamedTuple):
    group: str
    body: str = ""
    body_id: str = ""


class _Message(msgspec.Struct):
    """The fields of `contrib.celery.messages.Envelope` that describe a canvas."""

    metadata: str = "[{}]"
    canvas: str = "{}"
    body: bytes | None = None


class _Arguments(msgspec.Struct):
    message: _Message = msgspec.field(name=HIDDEN_ARGUMENT)


def summarize_failed_chord(store: Store, job: JobRow) -> ChordSummary | None:
    """Return the summary of this job's chord, or None unless it is in a chord that a failure holds up."""
    insights = store.insights
    chord = _chord_of(store, job) if options_of(job.options).external_id else None
    if chord is None or (chord.body_id and insights.jobs_by_external_id(chord.body_id, 1)):
        return None
    size = _stored_size(store, chord.group)
    ids = insights.jobs_related_to(chord.group, MAX_READ + 1)
    jobs = insights.relatives(ids) if len(ids) <= MAX_READ else []
    if job.id in ids and len(jobs) == len(ids):
        return _from_members(chord, size, jobs)
    dead = insights.relatives(insights.dead_ids_from(min([job.id, *ids]), MAX_READ))
    failed = {one.id for one in dead if chord.group in options_of(one.options).related_ids}
    failed |= {job.id} if job.state in _FAILED else set()
    if not failed:
        return None
    ended = insights.count_fields(celery_chord_key(chord.group, "ended"))
    return ChordSummary(chord.body, size, max(0, ended - len(failed)), is_exact=False)


def _from_members(chord: _Chord, size: int | None, jobs: Sequence[Relative]) -> ChordSummary | None:
    """Count the jobs of a chord. Of a member that is a chain, only the last step has the group as its first link."""
    latest = {options_of(job.options).external_id: job for job in jobs}.values()
    if not any(job.end_state in _FAILED for job in latest):
        return None
    done = [job for job in latest if job.end_state == State.SUCCEEDED]
    succeeded = sum(options_of(job.options).related_ids[:1] == (chord.group,) for job in done)
    return ChordSummary(chord.body, size or succeeded + len(latest) - len(done), succeeded, is_exact=True)


def _stored_size(store: Store, group: str) -> int | None:
    """Return the size that Relet's result backend keeps until it has sent the chord's body."""
    for _, text in store.read_values([celery_chord_key(group, "size")]):
        if text.isdecimal():  # It is not, if this process lacks the encryption key.
            return int(text) + store.insights.count_fields(celery_chord_key(group, "added"))
    return None


def _chord_of(store: Store, job: JobRow) -> _Chord | None:
    with suppress(msgspec.MsgspecError, LookupError, TypeError, AttributeError):
        return _chord_in_message(msgspec.json.decode(job.args, type=_Arguments).message)
    # The message is pickled or encrypted, for example.
    return next((_Chord(each) for each in options_of(job.options).related_ids if _stored_size(store, each)), None)


def _chord_in_message(message: _Message) -> _Chord | None:
    canvas = msgspec.json.decode(message.body)[2] if message.body else msgspec.json.decode(message.canvas)
    group = msgspec.json.decode(message.metadata)[0].get("group")
    body = canvas.get("chord")
    if not body and canvas.get("chain"):
        last_step = canvas["chain"][0]["options"]
        group, body = last_step.get("group_id"), last_step.get("chord")
    if not (group and body):
        return None
    first = _first_task(body)
    return _Chord(str(group), str(first["task"]), str(first["options"].get("task_id") or ""))


def _first_task(signature: Any) -> Any:
    """Return the signature of the first task that a chain, a group or a chord would send."""
    while signature.get("subtask_type") in ("chain", "group", "chord"):
        parts = signature["kwargs"].get("tasks") or signature["kwargs"]["header"]
        signature = parts if "task" in parts else parts[0]  # The header of a chord may be one group.
    return signature
