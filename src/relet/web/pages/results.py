"""The texts that the dashboard shows before and after an action: button labels and flash messages."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from relet.operations.bulk_changes import BULK_KINDS
from relet.operations.operation import AnyOperation
from relet.records.formatting import plural

_PAST_TENSES = {
    **{name: verb.past for name, verb in BULK_KINDS.items()},
    **dict.fromkeys(("set", "put"), "saved"),
    "run": "enqueued again",
    "stop": "is stopping",
    "drain": "is draining",
    "forget": "removed",
    "reset": "reset",
}
_FIXED_MESSAGES = {
    "dead.note": "Note saved.",
    "dead.retry-from": "The flow was retried from that step.",
    "flows.skip": "Skipped. The flow continues now.",
    "dead.undo": "The flow is being undone.",
    "queues.share": "Share saved.",
    "leases.recover": "The jobs of lost workers are ready again.",
    "webhooks.test": "Test message queued.",
    "webhooks.redeliver": "Message queued again.",
}


def past_tense(verb: str) -> str:
    """Return the past tense of an action, as in "12 jobs cancelled"."""
    return _PAST_TENSES.get(verb) or f"{verb.removesuffix('e')}ed"


def confirm_label(verb: str, preview: Mapping[str, Any] | None) -> str:
    """Return the label of a confirmation button, such as "Cancel 2,500 jobs"."""
    jobs = f" {'at least ' if preview.get('more') else ''}{plural(preview['matched'], 'job')}" if preview else ""
    return f"Run{jobs} again" if verb in ("again", "run") else f"{verb.capitalize()}{jobs}"


def result_message(operation: AnyOperation, verb: str, fields: Mapping[str, Any], answer: Mapping[str, Any]) -> str:
    """Return the flash message that describes the result of an action."""
    if why := answer.get("why"):
        return f"That did not work: {why}."
    if message := _FIXED_MESSAGES.get(operation.name) or _count_message(verb, answer):
        return message
    name = str(fields.get("name") or fields.get("value") or "")
    if operation.name in ("queues.limit", "queues.unlimit", "limits.set"):
        return f"{name}: now {answer.get('limit') or answer.get('rule') or 'without a limit'}."
    if operation.name == "customers.hold":
        return f"{name}: now {answer['rate'] or 'paused'}."
    noun = "job" if operation.noun == "dead" else operation.noun.removesuffix("s")
    return " ".join(filter(None, (noun.capitalize(), name, answer.get("did") or past_tense(verb)))) + "."


def _count_message(verb: str, answer: Mapping[str, Any]) -> str:
    if "matched" in answer:
        return f"{plural(answer['done'], 'job')} {past_tense(verb)}."
    if "answered" in answer:
        return f"Emitted {answer['event']}, which reached {plural(answer['answered'], 'waiting flow')}."
    if "causes" in answer:
        letters = f"; {plural(answer['jobs'], 'dead letter')} {'resolved' if verb == 'mute' else 'reopened'}"
        return f"{plural(answer['causes'], 'cause')} {past_tense(verb)}{letters if answer['jobs'] else ''}."
    return f"{plural(answer['purged'], 'job')} of {answer['queue']} cancelled." if "purged" in answer else ""
