"""The sentences that explain what a flow waits for, and which of its steps were undone."""

from typing import Any
from uuid import UUID

import pytest

from relet.job.state import State
from relet.job.steps import StepKind, StepRow, StepState
from relet.rules.why.flows import MAX_LISTED, explain_children, explain_undo, explain_waits

ID = UUID("01890a5d-ac96-774b-bcce-b302099a8057")


def step(name: str, kind: StepKind = StepKind.STEP, **fields: Any) -> StepRow:
    return StepRow(job_id=ID.bytes, round=1, name=name, key="", seq=1, kind=kind, **fields)


def test_flow_explanation_says_that_an_interrupted_step_has_not_been_undone() -> None:
    rows = [
        step("interrupted", undo="refund"),
        step("retrying", undo="refund", due_at=1),
        step("failed", undo="refund", state=StepState.FAILED),
    ]
    (sentence,) = explain_undo(ID, bytes(16), State.WAITING, rows)
    assert sentence.startswith("Not undone: interrupted.")


@pytest.mark.parametrize(("state", "go_on"), [(StepState.OPEN, True), (StepState.DONE, False)])
def test_explanation_of_a_dead_flow_lists_the_child_jobs_still_running(state: StepState, go_on: bool) -> None:
    sentences = explain_children(ID, [step("ship", StepKind.RUN, state=state, child_id=b"1" * 16)])
    assert ("go on: ship" in " ".join(sentences)) is go_on


def test_explanation_of_a_flow_shortens_a_long_list_of_unfinished_steps() -> None:
    *_, last = explain_waits(ID, [step(f"mail{n}") for n in range(MAX_LISTED + 1)])
    assert last.startswith(f"Also unfinished: mail{MAX_LISTED}.")
