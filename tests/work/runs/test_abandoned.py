"""Test the error message of a run that does not stop when it is cancelled."""

import pytest

from relet import State
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox


@pytest.mark.slow
def test_job_that_ignores_cancellation_gets_a_readable_error_even_if_no_reason_was_given(sandbox: Sandbox) -> None:
    sandbox.worker()
    job = tasks.stubborn.options(timeout="1h").enqueue(sandbox.ledger)
    until(lambda: sandbox.lines() == ["begun"])
    job.cancel(grace=0.1)
    row = sandbox.ended(job)
    assert (row.state, row.error) == (State.CANCELLED, "did not stop within the grace period")
