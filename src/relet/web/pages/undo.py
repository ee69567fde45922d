"""Build the Undo button for a dashboard action.

The button is a form that submits the opposite action, such as resuming a queue that was just paused. It is offered only
if that action would restore the previous state.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from relet.records.dead import DeadJob
from relet.records.output import to_output
from relet.records.queues import QueueInfo
from relet.rules.costs.budget import is_by_budget
from relet.web.pages.page import PageRequest

Fields = Mapping[str, Any]


class UndoForm(NamedTuple):
    """An operation that undoes an action, with the form fields to submit."""

    name: str
    fields: Mapping[str, str | list[str]]


Inverse = Callable[[PageRequest, Fields], UndoForm | None]


def undo_of(request: PageRequest, name: str, fields: Fields) -> UndoForm | None:
    """Return the Undo form for the action `name`, or None if it cannot be undone or the user may not undo it.

    Call this before the action runs, because it reads the current state in order to restore it later.
    """
    if name in _OPPOSITES:
        undo = UndoForm(_OPPOSITES[name], {key: str(fields[key]) for key in ("name", "key") if key in fields})
    else:
        undo = _INVERSES[name](request, fields) if name in _INVERSES else None
    return undo if undo is not None and request.may(undo.name) else None


def is_undo_operation(name: str) -> bool:
    """Return whether the dashboard's Undo button may run this operation."""
    return name in _UNDO_OPERATIONS


def _undo_queue_resume(request: PageRequest, fields: Fields) -> UndoForm | None:
    """Return the form that undoes "resume queue", by pausing or draining the queue again as it was before.

    A budget's pause or closure is left out. Undo would restore it as the user's own, which lifting the budget does not
    end.
    """
    previous: QueueInfo = request.read("queues.show", name=fields["name"])
    if previous.paused_at is None or is_by_budget(previous.paused_by or ""):
        if previous.closed_at is None or is_by_budget(previous.closed_by or ""):
            return None
        return UndoForm("queues.drain", {"name": previous.name, "reason": previous.close_reason or ""})
    ends = {} if previous.paused_until is None else {"until": previous.paused_until.isoformat()}
    return UndoForm("queues.pause", {"name": previous.name, "reason": previous.pause_reason or "", **ends})


def _undo_schedule_resume(noun: str, verb: str, reason: str) -> Inverse:
    """Return a function that builds the Undo form for "resume schedule" or "enable schedule".

    Clicking Undo pauses or disables the schedule again, with its original reason.

    `noun` and `verb` name the operation that Undo runs, such as "routines" and "pause". `reason` is the name of the
    status field that holds the original reason.
    """

    def inverse(request: PageRequest, fields: Fields) -> UndoForm | None:
        previous = to_output(request.read(f"{noun}.show", name=fields["name"]))[reason]
        return (
            None if previous is None else UndoForm(f"{noun}.{verb}", {"name": str(fields["name"]), "reason": previous})
        )

    return inverse


def _undo_prioritize(request: PageRequest, fields: Fields) -> UndoForm | None:
    job = request.read("jobs.show", id=fields["id"]).job
    return UndoForm("jobs.prioritize", {"id": str(job.id), "priority": str(job.priority)})


def _undo_snooze(request: PageRequest, fields: Fields) -> UndoForm | None:
    job = request.read("jobs.show", id=fields["id"]).job
    return UndoForm("jobs.snooze", {"id": str(job.id), "due": "now" if job.run_at is None else job.run_at.isoformat()})


def _undo_resolve(request: PageRequest, fields: Fields) -> UndoForm | None:
    previous: DeadJob = request.read("dead.show", id=fields["id"])
    if not previous.resolved:
        return UndoForm("dead.resolve", {"id": str(previous.id), "resolved": "false"})
    resolution = {"note": previous.notes or "", "by": previous.resolved_by or ""}
    return UndoForm("dead.resolve", {"id": str(previous.id), "resolved": "true", **resolution})


def _undo_hold(request: PageRequest, fields: Fields) -> UndoForm | None:
    """Return the form that undoes a change to a customer's pause or throttle.

    It restores the previous pause or throttle, or removes the new one if there was none before.
    """
    customer = {"field": str(fields.get("field", "customer")), "value": str(fields["value"])}
    for previous in to_output(request.read("customers.holds").holds):
        if previous["field"] == customer["field"] and previous["value"] in (
            customer["value"],
            customer["value"].strip(),
        ):
            return UndoForm(
                "customers.hold", customer | {name: previous[name] or "" for name in ("rate", "until", "reason")}
            )
    return UndoForm("customers.resume", customer)


def _undo_mute(request: PageRequest, fields: Fields) -> UndoForm | None:
    """Return the form behind the Undo button that appears after a user mutes errors.

    Muting an error resolves its dead letters automatically. The form unmutes only the newly muted errors, and reopens
    their dead letters.
    """
    already_muted = {cause_info.key for cause_info in request.read("dead.muted").muted}
    causes = [cause for cause in fields.get("causes", ()) if cause not in already_muted]
    return UndoForm("dead.unmute", {"causes": causes, "reopen": "true"}) if causes else None


_SCHEDULE_NOUNS = ("routines", "schedules")

_OPPOSITES: Mapping[str, str] = {
    "queues.pause": "queues.resume",
    "queues.drain": "queues.resume",
    "limits.pause": "limits.resume",
    "breakers.open": "breakers.close",
    "webhooks.disable": "webhooks.enable",
    **{f"{noun}.pause": f"{noun}.resume" for noun in _SCHEDULE_NOUNS},
    **{f"{noun}.disable": f"{noun}.enable" for noun in _SCHEDULE_NOUNS},
}
"""The actions that can always be undone by one opposite action, such as `queues.pause` by `queues.resume`."""

_INVERSES: Mapping[str, Inverse] = {
    "queues.resume": _undo_queue_resume,
    "jobs.prioritize": _undo_prioritize,
    "jobs.snooze": _undo_snooze,
    "dead.resolve": _undo_resolve,
    "dead.mute": _undo_mute,
    "customers.hold": _undo_hold,
    "customers.resume": _undo_hold,
    **{f"{noun}.resume": _undo_schedule_resume(noun, "pause", "pause_reason") for noun in _SCHEDULE_NOUNS},
    **{f"{noun}.enable": _undo_schedule_resume(noun, "disable", "disable_reason") for noun in _SCHEDULE_NOUNS},
}
"""Maps a dashboard operation to the function that prepares its Undo button.

Undoing these operations requires an old value, such as the priority that a job had before.
"""

_UNDO_OPERATIONS = frozenset((*_OPPOSITES, *_OPPOSITES.values(), *_INVERSES, "dead.unmute", "bulk.undo"))
