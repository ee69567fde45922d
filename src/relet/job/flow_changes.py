"""The ways in which a flow's code can disagree with its saved steps, and what its author is told to do about each.

Every remedy begins with what is always safe. It names `flow.allow_change` only where the evidence fits a harmless edit, and
then with a condition about the flow's own steps.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from relet.errors import FlowHeld
from relet.job.steps import Naming, StepKind, StepRow

KEEP_OLD_CODE = (
    "Keep the old behaviour for flows that have begun: increase the option version, and put the old code, with its "
    "names, keys and constants, under a test of flow.version."
)
_RESTORE = (
    f"{KEEP_OLD_CODE} If no code has changed, the flow reads something outside a step, such as a query or a flag. Then let "
    "the old branch see the old data, and let the new one read it in a step."
)
_RETRY = "Run `relet flows check`, deploy the change, and then retry the flow."


class ChangeKind(StrEnum):
    ARGUMENTS = "arguments"
    SKIPPED = "skipped"
    FIELD = "field"
    ADDED = "added"
    BRANCH = "branch"


class ChangedStep(NamedTuple):
    """A worker's report that it has resumed a flow although the code gives a finished step other arguments."""

    task: str
    step: str
    job_id: str
    seen_at: int

    @property
    def subject(self) -> str:
        return f"{self.task}/{self.step}"

    @property
    def what(self) -> str:
        return f"flows of {self.task} went on although the code gives their finished step {self.step} other arguments"

    @property
    def advice(self) -> str:
        return f"make sure that no later step relies on the new arguments, as in this flow: relet flows watch {self.job_id}"


def allowance(row: StepRow) -> str:
    """Return the line of code that accepts a change of this step or wait."""
    return f"flow.allow_change({row.event!r})"


def describe_change(kind: ChangeKind, row: StepRow, detail: str) -> tuple[str, str]:
    """Return what has changed, and the condition under which that is harmless. `detail` names a field or a wait."""
    if kind is ChangeKind.ARGUMENTS:
        return (
            f"{row.label} has run with other arguments, and will not run again",
            "no later step relies on the new arguments, as the rest of an amount or a choice of provider would",
        )
    if kind is ChangeKind.FIELD:
        return f"the saved value of {row.label} has the field {detail}, which this code drops", _is_unused(detail)
    if kind is ChangeKind.ADDED:
        return f"{row.label} would begin before the wait that the flow has reached", _is_extra(row, detail)
    if kind is ChangeKind.BRANCH:
        return (
            f"{row.label} would run now, in a condition or a loop that the flow has already passed",
            f"flows that have begun should get {row.event}, and the same condition decides nothing else for them",
        )
    if row.kind is StepKind.WAIT:
        return f"{row.label} has received an answer, which this code ignores", "that answer no longer matters"
    harmless_if = (
        f"no later step repeats or replaces what {row.event} has done, as a bill for the full amount would, and the code "
        "still has every step that completes or releases it"
    )
    return f"{row.label} has run, but this code goes on as if it had not", harmless_if


def left_path(would: str, saved: StepRow, *, added: StepRow | None = None, may_be_removed: bool = False) -> FlowHeld:
    """Return the hold of a flow that has not reached `saved`. `added` is its new call, if that may be a mere addition."""
    instead = ""
    if added is not None:
        instead = _only_if(_is_extra(added, saved.event), added)
    elif may_be_removed and saved.naming != Naming.AUTOMATIC:
        instead = _only_if(f"you have deleted {saved.event} from the code, and this flow should end now", saved)
    hint = " Its arguments identify such a call, so they may have changed." if saved.naming == Naming.AUTOMATIC else ""
    return FlowHeld(
        f"This flow {would}, but has not reached {saved.label}, which an earlier run has saved.{hint}",
        f"{_RESTORE} {instead}{_RETRY}",
    )


def moved_call(new: StepRow, saved: StepRow) -> FlowHeld:
    return FlowHeld(
        f"This flow would begin {new.label}, but has saved the same call as {saved.label}, which now has other arguments.",
        f"{_RESTORE} {_RETRY}",
    )


def shifted_position(saved: StepRow) -> FlowHeld:
    condition = "each position still covers the same items, and only something like a price or a text has changed"
    return FlowHeld(
        f"The step {saved.label} is keyed by its position, and now has other arguments than before. If the list of its "
        "loop has changed, an item would be skipped or repeated.",
        f"{_RESTORE} {_only_if(condition, saved)}{_RETRY}",
    )


def renamed_field(saved: StepRow, field: str, successor: str) -> FlowHeld:
    return FlowHeld(
        f"The saved value of {saved.label} has the field {field}, which this code drops, and lacks {successor}, which "
        "would get its default. That looks like a renamed field, whose value would be lost.",
        "Give the field its old name back, or keep that as its name in JSON with an alias. With an alias, a pydantic "
        "model also needs populate_by_name=True, or it ignores the new name when your code builds it. "
        f"{_only_if(f'{successor} is no new name for {field}, and {_is_unused(field)}', saved)}{_RETRY}",
    )


def _is_extra(added: StepRow, saved_name: str) -> str:
    return f"{added.event} is an extra step, after which this flow still reaches {saved_name}"


def _is_unused(field: str) -> str:
    return f"nothing needs the value of {field} any more"


def _only_if(condition: str, row: StepRow) -> str:
    return f"Only if {condition}, you can instead write {allowance(row)} at the top of the flow. "
