"""Every kind of job streams while it runs, and its tokens share rows."""

import pytest

from tests.support.streams import page_of, read_until
from tests.work import tasks
from tests.work.flows.test_streams import stream_rows


@pytest.mark.slow
@pytest.mark.parametrize("task", ["narrate", "narrate_on_loop", "narrate_in_child", "narrate_in_child_flow"])
def test_text_arrives_before_the_job_ends_and_tokens_share_rows(any_sandbox, task):
    any_sandbox.worker()
    job = getattr(tasks, task).enqueue(any_sandbox.ledger)
    stream = job.stream()
    events = read_until(stream, "token " * 20_000)
    any_sandbox.let_jobs_finish()
    assert page_of([*events, *stream]) == "token " * 20_000 + "checkpoint end"
    assert job.info().claims == 1
    assert len(stream_rows(tasks.app, job)) < 2_000
