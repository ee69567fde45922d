"""Read the saved results of a flow's steps and child jobs.

A result may have been written by a worker that runs newer code than this one.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from relet.app import App
from relet.codec import STORED_UNCHANGED, Codec
from relet.errors import PayloadError
from relet.job.newer_code import unknown_in_result
from relet.job.steps import StepRow
from relet.work.flows.recorder import Recorder


async def read_result(flow: Recorder, codec: Codec, row: StepRow) -> Any:
    """Return the decoded result of a step or a child job. Raises PayloadError."""
    text = row.value or "null"
    if row.undo is not None:
        flow.journal.unless_replayed(partial(_warn_if_undo_fails, flow, row))
    try:
        return codec.decode_result(text)
    except PayloadError:
        if unknown := unknown_in_result(codec, text, f"the result of {row.label}"):
            await wait_for_newer_code(flow, unknown)
        raise


def undo_problem(app: App, row: StepRow) -> str:
    """Check that a step's result is a valid argument for its undo action. Return the problem, or ""."""
    if (undo := app.tasks.get(row.undo or "")) is not None:
        step_task = app.tasks.get(row.task or "")
        try:
            undo._codec.result_as_argument(row.value or "null", step_task and step_task._codec)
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
    """Suspend and requeue the flow, so that a worker with newer code can take it over.

    Call this when a saved value cannot be decoded because of the field or value that `unknown` describes. The function
    returns only if the flow has already waited for an hour.
    """
    if outcome := flow.run.halt_for_newer_code(unknown):
        with flow.waiter:
            await flow.waiter.halt(outcome)
