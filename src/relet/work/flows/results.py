"""Read the recorded results of steps and child jobs, which a worker with newer code may have written."""

from __future__ import annotations

from functools import partial
from typing import Any

from relet.app import App
from relet.errors import PayloadError
from relet.job.codec import STORED_UNCHANGED, Codec
from relet.job.newer_code import leave_to_newer_code
from relet.job.steps import StepRow
from relet.work.flows.recorder import Recorder


async def read_result(flow: Recorder, codec: Codec, row: StepRow) -> Any:
    """Return the decoded result of a step or a child job. Raises PayloadError."""
    text = row.value or "null"
    if path := codec.unknown_result_field(text):
        await wait_for_newer_code(flow, f"the field {path} in the result of {row.label}")
    if row.undo is not None:
        flow.journal.unless_replayed(partial(_warn_if_undo_fails, flow, row))
    return codec.decode_result(text)


def undo_problem(app: App, row: StepRow) -> str:
    """Check that a step's result is a valid argument for the task that rolls it back. Return the problem, or ""."""
    if (undo := app.tasks.get(row.undo or "")) is not None:
        try:
            undo.codec.result_as_argument(row.value or "null")
        except PayloadError as error:
            reason = str(error).removesuffix(STORED_UNCHANGED).rstrip(". ")
            return f"{undo.name} cannot take the result of {row.label} ({reason})"
    return ""


def _warn_if_undo_fails(flow: Recorder, row: StepRow) -> None:
    if problem := undo_problem(flow.step_factory.app, row):
        flow.run.warn(
            f"This step could not be undone: {problem}. An undo task receives the result of its step, so return "
            "what it needs from the step."
        )


async def wait_for_newer_code(flow: Recorder, unknown: str) -> None:
    """Suspend the flow, because a saved value has a field that this worker's code does not know.

    `unknown` describes that field. A worker with newer code can then continue the flow.

    If no such worker has taken the flow in time, this function returns instead, assuming that the field was removed on
    purpose. Failing would leave the flow stuck for good, because an operator cannot edit a saved result.
    """
    if outcome := leave_to_newer_code(flow.run.claim.counters, unknown, started=True):
        with flow.waiter:
            await flow.waiter.halt(outcome)
