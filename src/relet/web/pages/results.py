"""The texts that the dashboard shows before and after an action: button labels and flash messages."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from relet.formats.typed_time import is_now
from relet.operations.bulk_changes import BULK_KINDS
from relet.operations.operation import AnyOperation
from relet.operations.retries import still_cancelled_text
from relet.records.admin import HoldChange
from relet.records.formatting import plural
from relet.records.queues import CAP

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
    "alerts.unsilence": "The silence has ended.",
    "dead.note": "Note saved.",
    "dead.retry-from": "The flow was retried from that step.",
    "flows.skip": "Skipped. The flow continues now.",
    "dead.undo": "The flow is being undone.",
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


def result_message(
    operation: AnyOperation, verb: str, fields: Mapping[str, Any], answer: Mapping[str, Any], time: str = ""
) -> str:
    """Return the flash message for an action's result. `time` is the time that the user entered, formatted for display."""
    if why := answer.get("why"):
        return f"That did not work: {why}."
    cancelled = f" {still_cancelled_text(count)}." if (count := answer.get("still_cancelled")) else ""
    if message := _FIXED_MESSAGES.get(operation.name) or _count_message(verb, answer):
        return message + cancelled
    sentences = (_change(operation, verb, fields, answer, time) + ".", _affected_jobs_text(operation, answer))
    return " ".join(filter(None, sentences)) + cancelled


def new_value(verb: str, fields: Mapping[str, Any], time: str) -> str:
    """Format the jobs' new priority or due time for a confirmation message, such as " to high" or " to now".

    Return "" if neither was changed.
    """
    if verb == "snooze" and (time or is_now(fields.get("due", ""))):
        return f" to {time or 'now'}"
    return f" to {fields['priority']}" if verb == "prioritize" and "priority" in fields else ""


def _change(operation: AnyOperation, verb: str, fields: Mapping[str, Any], answer: Mapping[str, Any], time: str) -> str:
    name = str(fields.get("name") or answer.get("value") or "")
    until = f" until {time}" if time else ""
    match operation.name:
        case "queues.limit" | "queues.unlimit" | "limits.set":
            max_wait = f", and jobs may wait {answer['max_wait']}" if answer.get("max_wait") else ""
            return f"{name}: now {answer.get('limit') or answer.get('rule') or 'without a limit'}{max_wait}"
        case "queues.resume" if answer["state"] != "open":
            by = answer["paused_by"] if answer["state"] == "paused" else answer["closed_by"]
            return f"Queue {name} is still {answer['state']} by {by}"
        case "limits.resume" if answer.get("budgets"):
            subject = f"Key {fields['key']} of limit {name}" if fields.get("key") else f"Limit {name}"
            return f"{subject} is still paused by budget {answer['budgets'][0]}"
        case "customers.hold":
            return f"{name}: now {answer['rate'] or 'paused'}{until}"
        case "queues.share":
            ready = sum(share["ready"] for share in answer["shares"] if share["tenant"] == fields["tenant"])
            return f"Tenant {fields['tenant']} now has weight {fields['weight']}. It has {plural(ready, 'ready job')}"
        case "alerts.silence":
            return f"Silenced{until}"
        case "budgets.set":
            return f"Budget {name} saved: {answer['rule']}"
        case "jobs.snooze" | "jobs.prioritize":
            return f"Job {past_tense(verb)}{new_value(verb, fields, time)}"
        case _:
            noun = "job" if operation.noun == "dead" else operation.noun.removesuffix("s")
            return " ".join(filter(None, (noun.capitalize(), name, answer.get("did") or past_tense(verb)))) + until


def _affected_jobs_text(operation: AnyOperation, answer: Mapping[str, Any]) -> str:
    """Return a sentence that tells the user how many jobs are affected after changing a customer, queue or limit."""
    if operation.noun == "customers":
        return msgspec.convert(answer, HoldChange).summary
    if operation.noun == "queues" and "ready" in answer:
        counts = [answer[state] for state in ("ready", "scheduled", "waiting")]
        return f"It has {'at least ' if max(counts) >= CAP else ''}{plural(sum(counts), 'pending job')}."
    if operation.noun == "limits" and "waiting" in answer:
        return f"It has {plural(answer['waiting'], 'waiting job')}."
    return ""


def _count_message(verb: str, answer: Mapping[str, Any]) -> str:
    if "matched" in answer:
        return f"{plural(answer['done'], 'job')} {past_tense(verb)}."
    if answer.get("answered") == 0:
        return f"Emitted {answer['event']}, but no flow was waiting for it. A flow that already has an answer keeps it."
    if "answered" in answer:
        return f"Emitted {answer['event']}, which reached {plural(answer['answered'], 'waiting flow')}."
    if "causes" in answer:
        letters = f"; {plural(answer['jobs'], 'dead letter')} {'resolved' if verb == 'mute' else 'reopened'}"
        return f"{plural(answer['causes'], 'cause')} {past_tense(verb)}{letters if answer['jobs'] else ''}."
    return f"{plural(answer['purged'], 'job')} of {answer['queue']} cancelled." if "purged" in answer else ""
