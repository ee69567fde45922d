"""Errors leave the process that raised them: pools of processes and parallel test runners pickle them."""

import pickle
from uuid import uuid4

import pytest

from relet import Reject, RetryLater, Snooze
from relet.errors import JobCancelled, JobFailed, PayloadError, ReletError, ResultTimeout, StepFailed, UniqueConflict


@pytest.mark.parametrize(
    "error",
    [
        UniqueConflict("held", key="k", holder=uuid4()),
        JobFailed("dead", job_id=uuid4(), error="OSError", stack="", attempts=3),
        JobCancelled("cancelled", job_id=uuid4(), reason="tidy"),
        StepFailed("failed", step="pay", kind="OSError", error="no route", stack="", tries=2),
        PayloadError("no text", path="order.lines[3]"),
        ResultTimeout("late"),
        Snooze("1m", "busy"),
        RetryLater("1m"),
        Reject("invalid"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_error_arrives_in_another_process_as_it_was_raised(error: ReletError) -> None:
    arrived = pickle.loads(pickle.dumps(error))
    assert (type(arrived), str(arrived), vars(arrived)) == (type(error), str(error), vars(error))
