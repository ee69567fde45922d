"""Send the links and the next step of an atomic task once, however many runs of its job get that far.

Every run gives such a step the same Celery id, and its job gets an idempotency key that is made from that id. Celery has
already chosen the ids in a chain, but it would draw those of links anew in each run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, cast
from uuid import UUID, uuid5

from relet.contrib.celery.messages import Message
from relet.introspection.celery import replace_links
from relet.job.keys import key_digest

Signature = Mapping[str, Any]

_BACKENDS_WITH_REPEATABLE_CHORDS = ("relet", "redis", "sentinel")
"""Other backends may reset a chord's counter, or fail, if the same chord is started again."""


class NextSteps:
    """Makes the idempotency keys for the messages that one run sends after its commit."""

    def __init__(self, job_id: bytes) -> None:
        self._job_id = job_id
        self._sent: Counter[str] = Counter()

    def key_of(self, message: Message) -> str:
        """Return the key for the next message. Several can have one id, for example if they go to several queues."""
        task = message.headers["task"]
        # The task that polls a chord has a random id, but its first argument is the id of the chord.
        step = f"unlock {message.call[0][0]}" if task == "celery.chord_unlock" else str(message.headers["id"])
        self._sent[step] += 1
        return key_digest(task, f"{self._job_id.hex()}:{step}:{self._sent[step]}").hex()


def give_links_stable_ids(task: Any, job_id: bytes) -> None:
    """Derive the missing ids in the running task's links from the id of its job."""
    if not (links := task.request.callbacks):
        return
    seed = UUID(bytes=job_id)
    if len(links) == 1 and _is_repeatable_chord(task, links[0]):
        replace_links(task, [_with_id(_with_member_ids(links[0], "header", seed), seed)])
    else:
        replace_links(task, [_with_ids(link, uuid5(seed, str(n))) for n, link in enumerate(links)])


def _is_repeatable_chord(task: Any, link: Signature) -> bool:
    return (
        link.get("subtask_type") == "chord"
        and not any(member.get("subtask_type") for member in _members(link, "header"))
        and task.backend.as_uri().startswith(_BACKENDS_WITH_REPEATABLE_CHORDS)
    )


def _with_ids(signature: Signature, seed: UUID) -> Signature:
    """Return a signature in which the tasks that are sent at once have ids.

    A chord inside another canvas is left alone, because Celery gives it a random id anyway. If two runs each sent some
    of its members, it would never complete.
    """
    match signature.get("subtask_type"):
        case "chord" | "chunks":
            return signature
        case "group":
            return _with_member_ids(signature, "tasks", seed)
        case "chain":
            steps = _members(signature, "tasks")
            if not steps or steps[0].get("subtask_type"):
                return signature
            if len(steps) == 1:  # The last step takes the id of its chain.
                return _with_id(signature, seed)
            return {**signature, "kwargs": {**signature["kwargs"], "tasks": [_with_id(steps[0], seed), *steps[1:]]}}
        case _:
            return _with_id(signature, seed)


def _with_member_ids(signature: Signature, field: str, seed: UUID) -> Signature:
    members = [_with_ids(member, uuid5(seed, str(n))) for n, member in enumerate(_members(signature, field))]
    return {**signature, "kwargs": {**signature["kwargs"], field: members}}


def _with_id(signature: Signature, seed: UUID) -> Signature:
    options: Mapping[str, Any] = signature.get("options") or {}
    return {**signature, "options": {**options, "task_id": options.get("task_id") or str(uuid5(seed, "id"))}}


def _members(signature: Signature, field: str) -> list[Signature]:
    """Return the signatures in a field, which holds a list, a group or one signature."""
    members = signature["kwargs"][field]
    if not isinstance(members, Mapping):
        return list(members)
    single = cast("Signature", members)
    return _members(single, "tasks") if single.get("subtask_type") == "group" else [single]
