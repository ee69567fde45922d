"""Relet's exceptions survive pickling. A process pool hangs on an exception that cannot be unpickled."""

import pickle
from uuid import uuid4

import pytest

from relet.errors import JobCancelled, JobFailed, PayloadError, ResultTimeout, StepFailed, UniqueConflict
from relet.job.outcome import BreakerOpen, Reject, RetryLater, Snooze


@pytest.mark.parametrize(
    "error",
    [
        Snooze("5m"),
        RetryLater(30, "busy"),
        Reject("bad"),
        BreakerOpen("mail", 1, 5, "it fails"),
        UniqueConflict("taken", key="k", holder=uuid4()),
        JobFailed("dead", job_id=uuid4(), error="e", stack="s", attempts=3),
        JobCancelled("cancelled", job_id=uuid4(), reason="r"),
        StepFailed("failed", step="s", kind="k", error="e", stack="s", tries=1),
        PayloadError("wrong", path="order.id"),
        ResultTimeout("late"),
    ],
)
def test_relet_exceptions_survive_pickling(error: Exception) -> None:
    back = pickle.loads(pickle.dumps(error))
    assert (type(back), str(back), vars(back)) == (type(error), str(error), vars(error))
