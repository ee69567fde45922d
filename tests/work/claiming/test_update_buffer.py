"""Test the buffer that holds job updates (logs, progress and usage) until the next transaction sends them."""

import pytest

from relet.job.steps import StepKind, StepRow
from relet.job.stream import BEFORE_FIRST_ROW
from relet.runtime.clock import SECOND
from relet.store.port.flows import StepRecord, WriteMode
from relet.store.port.values import JobProgress, JobUpdate, JobUpdates, JobUsage, LogLine, QueuePause
from relet.work.claiming.update_buffer import STREAM_INTERVAL_US, UpdateBuffer, key_of

JOB = bytes(16)


def line(n: int, job: bytes = JOB) -> LogLine:
    return LogLine(job, 1, n, 0, "info", f"line {n}", None)


def test_buffer_does_not_resend_logs_and_usage_that_are_already_saved() -> None:
    buffer, used = UpdateBuffer(), JobUsage(JOB, 1, 0, "pages", "3", "", None)
    for update in (JobProgress(JOB, 1, 50.0, "half"), line(0), line(1), used):
        buffer.write(update, 5)
    buffer.forget({key_of(line(0)), key_of(used)})
    assert buffer.take() == JobUpdates([], [line(1)], [])


def test_buffer_needs_no_flush_after_its_only_entry_is_removed() -> None:
    buffer = UpdateBuffer()
    buffer.write(line(0), 5)
    buffer.forget({key_of(line(0))})
    assert (buffer.since, buffer.due(10**9, 1)) == (None, False)


def test_removing_a_buffered_log_line_of_one_job_keeps_the_lines_of_other_jobs() -> None:
    buffer, other = UpdateBuffer(), line(0, bytes(15) + b"x")
    for update in (line(0), other):
        buffer.write(update, 5)
    buffer.forget({key_of(line(0))})
    assert buffer.take().logs == [other]


def test_flow_step_is_reported_as_running_only_after_it_has_run_for_some_time() -> None:
    buffer = UpdateBuffer()
    old, young = (StepRecord(1, StepRow(JOB, 1, name, "", 1, StepKind.STEP), WriteMode.SHOW) for name in "ab")
    buffer.write(old, 5)
    buffer.write(young, 9)
    assert (buffer.take(4).records, buffer.take(8).records, buffer.since) == ((), (old,), 9)


OTHER_JOB = b"o" * 16
STEP = StepRow(OTHER_JOB, 1, "pay", "", 1, StepKind.STEP)


@pytest.mark.parametrize(
    "update",
    [
        JobProgress(OTHER_JOB, 1, 50.0, "half"),
        QueuePause(OTHER_JOB, 1, 60, None, "mail", "busy"),
        StepRecord(1, STEP, WriteMode.SAVE),
        StepRecord(1, STEP, WriteMode.SHOW),
    ],
)
def test_discarding_buffered_logs_of_one_job_does_not_affect_other_jobs(update: JobUpdate) -> None:
    buffer = UpdateBuffer()
    buffer.write(line(0), 5)
    buffer.write(update, 5)
    buffer.forget({key_of(line(0))})
    sent = buffer.take()
    assert [*sent.progress, *sent.pauses, *sent.records, *sent.logs] == [update]


def test_flow_step_is_reported_as_started_when_its_first_log_line_is_sent() -> None:
    buffer = UpdateBuffer()
    started = StepRecord(1, STEP, WriteMode.SHOW)
    buffer.write(started, 9)
    buffer.write(line(0, OTHER_JOB), 9)
    assert buffer.take(4).records == (started,)


def test_newer_progress_replaces_older_progress_that_failed_to_send() -> None:
    buffer = UpdateBuffer()
    newer = JobProgress(JOB, 1, 90.0, "")
    buffer.write(newer, 5)
    buffer.put_back(JobUpdates([JobProgress(JOB, 1, 10.0, "")]), 9)
    assert buffer.due(10, 5)
    assert buffer.take().progress == [newer]


def test_first_streamed_text_is_due_at_once_and_the_next_waits_for_company():
    buffer = UpdateBuffer()
    buffer.write(line(0), 0)
    assert not buffer.due(0, SECOND)
    buffer.write(line(BEFORE_FIRST_ROW + 1), 0)
    assert buffer.due(0, SECOND)
    buffer.take(now=0)
    buffer.write(line(BEFORE_FIRST_ROW + 2), 1)
    assert STREAM_INTERVAL_US <= buffer.due_at(SECOND) < 2 * STREAM_INTERVAL_US
