"""Test how events become log lines: in pretty or JSON format, on one line, without secrets, and rate-limited."""

from __future__ import annotations

import io
import json
import logging
import os
import threading
import traceback
from collections.abc import Iterator, Mapping
from contextlib import suppress

import pytest

from relet.clock import ManualClock
from relet.logs import get_logger
from relet.logs.events import BURST, FULL_TRACEBACK_EVERY_US, MESSAGES, EventLogger
from relet.logs.output import set_up
from relet.runtime.events import Emitter, silent, tee
from tests.support.units import SECOND

FAILURE = {
    "job": "0192",
    "task": "pay",
    "attempt": 2,
    "max_attempts": 3,
    "retry_in": "4s",
    "error": "OSError: no route",
}
SENTENCE = "pay failed (attempt 2 of 3), next attempt in 4s: OSError: no route"


@pytest.fixture
def logger() -> Iterator[logging.Logger]:
    """Provide a logger that is separate from the process's logger hierarchy."""
    yield logging.Logger("relet-test")  # noqa: LOG001  not one of the process
    logging.getLogger("relet").setLevel(logging.NOTSET)


def written(
    logger: logging.Logger, form: str, *records: tuple[str, Mapping[str, object]], level: str = "debug"
) -> list[str]:
    """Emit these events, and return the resulting log lines."""
    stream = io.StringIO()
    handler = set_up(stream, form=form, level=level, context=lambda: {"worker": "w-1"}, root=logger)
    assert handler is not None
    emit = EventLogger(ManualClock(), logger)
    for event, fields in records:
        emit(event, **fields)
    handler.close()
    return stream.getvalue().splitlines()


def test_human_readable_log_line_contains_the_level_the_message_and_the_event_fields(logger: logging.Logger) -> None:
    (line,) = written(logger, "pretty", ("job.failed", FAILURE))
    assert "WARNING" in line
    assert line.endswith(f"{SENTENCE} job=0192 worker=w-1")


@pytest.mark.parametrize("form", ["pretty", "json"])
def test_log_uses_the_public_field_name_for_the_run_number(logger: logging.Logger, form: str) -> None:
    """The field counts the runs of a job, and `claim` is its public name."""
    (line,) = written(logger, form, ("job.fenced", {"job": "0192", "epoch": 2}))
    assert "epoch" not in line
    assert "claim=2" in line or json.loads(line)["claim"] == 2


def test_json_line_has_level_message_and_fields(logger: logging.Logger) -> None:
    (line,) = written(logger, "json", ("job.failed", FAILURE))
    found = json.loads(line)
    assert {key: found[key] for key in ("level", "event", "job", "attempt", "worker", "message")} == {
        "level": "warning",
        "event": "job.failed",
        "job": "0192",
        "attempt": 2,
        "worker": "w-1",
        "message": SENTENCE,
    }


@pytest.mark.parametrize("form", ["pretty", "json"])
def test_newlines_escape_codes_and_secrets_are_removed_from_log_line(logger: logging.Logger, form: str) -> None:
    evil = "a\nFAKE LINE\x1b[2J password=geheim\napi_key=geheim"
    lines = written(logger, form, ("job.failed", {"job": "0192", "error": evil}))
    assert len(lines) == 1
    assert "\x1b" not in lines[0]
    assert "geheim" not in lines[0]


@pytest.mark.slow
def test_repeated_event_is_logged_once_per_second_with_a_count_of_the_suppressed_lines(logger: logging.Logger) -> None:
    stream, clock = io.StringIO(), ManualClock()
    handler = set_up(stream, form="pretty", level="info", root=logger)
    assert handler is not None
    emit = EventLogger(clock, logger)
    for _ in range(30_000):
        emit("store.unavailable", error="refused")
    clock.advance(SECOND)
    emit("store.unavailable", error="refused")
    handler.close()
    first, count, second = stream.getvalue().splitlines()
    assert "refused" in first
    assert count.endswith("29999 similar lines suppressed (store.unavailable)")
    assert "refused" in second


def test_number_of_suppressed_log_lines_is_logged_when_the_worker_stops(logger: logging.Logger) -> None:
    lines = written(logger, "json", *[("job.dead", FAILURE)] * 100, ("worker.stopped", {}), level="warning")
    *dead, count = map(json.loads, lines)
    assert (count["kind"], len(dead) + count["count"]) == ("job.dead", 100)


def test_only_the_first_few_of_hundreds_of_simultaneous_job_failures_are_logged(logger: logging.Logger) -> None:
    events = [("job.failed", {"job": str(n), "error": "x"}) for n in range(500)]
    # The first event has a new cause, so it does not count towards the burst.
    assert len(written(logger, "pretty", *events)) == 1 + BURST


def test_event_below_log_level_is_not_logged(logger: logging.Logger) -> None:
    assert written(logger, "pretty", ("lease.renewed", {}), level="info") == []


def test_skipped_scheduled_run_is_logged_at_info_level(
    logger: logging.Logger,
) -> None:
    fields = {"schedule": "tick", "count": 3, "reason": "the previous run had not finished"}
    (line,) = written(logger, "pretty", ("schedule.passed", fields))
    assert "INFO" in line
    assert "schedule tick was due but was skipped: the previous run had not finished" in line


def test_field_missing_from_an_event_is_logged_as_a_question_mark(logger: logging.Logger) -> None:
    (line,) = written(logger, "pretty", ("worker.started", {}))
    assert "worker ? is ready" in line


class Unspeakable:
    def __str__(self) -> str:
        raise ValueError("no")


def test_event_is_still_logged_when_converting_one_of_its_fields_to_text_raises(logger: logging.Logger) -> None:
    assert len(written(logger, "json", ("job.failed", {"thing": Unspeakable(), "error": "x"}))) == 1


def test_exception_logged_by_task_code_includes_the_job_id_and_the_traceback(logger: logging.Logger) -> None:
    stream = io.StringIO()
    handler = set_up(stream, form="json", level="info", context=lambda: {"job": "0192"}, root=logger)
    assert handler is not None
    try:
        raise ValueError("boom")
    except ValueError:
        logger.exception("could not charge", extra={"order": 7})
    handler.close()
    found = json.loads(stream.getvalue())
    assert (found["logger"], found["job"], found["order"]) == ("relet-test", "0192", 7)
    assert "ValueError: boom" in found["stack"]


@pytest.mark.slow
def test_logging_does_not_block_when_the_output_pipe_is_not_being_read(logger: logging.Logger) -> None:
    read, write = os.pipe()
    stream = open(write, "w")  # noqa: SIM115, PTH123  a pipe
    handler = set_up(stream, form="pretty", level="info", root=logger)
    assert handler is not None
    emit = EventLogger(ManualClock(), logger)
    logged = threading.Thread(target=lambda: [logger.warning("x" * 1000) for _ in range(2000)])
    logged.start()
    logged.join(10)
    assert not logged.is_alive()
    emit("worker.started", worker="w")
    os.close(read)  # The writer gets EPIPE and ignores it.
    handler.close()
    with suppress(BrokenPipeError):  # Closing flushes the data that the last write left in the buffer.
        stream.close()


def test_existing_log_handlers_of_application_are_kept(logger: logging.Logger) -> None:
    own = logging.NullHandler()
    logger.addHandler(own)
    assert set_up(io.StringIO(), form="pretty", level="info", root=logger) is None
    assert logger.handlers == [own]


def test_every_emitted_event_has_a_log_message_template() -> None:
    import re
    from pathlib import Path

    import relet

    found = {
        event
        for package in ("work", "maintain", "supervise")
        for file in Path(relet.__file__).parent.joinpath(package).rglob("*.py")
        for event in re.findall(
            r'"((?:job|worker|session|lease|step|store|chore|maintenance|health|seat|slot)\.[a-z_]+)"', file.read_text()
        )
    }
    assert found
    assert found - set(MESSAGES) == set()


def test_field_that_already_appears_in_the_message_is_not_repeated_at_the_end_of_the_log_line(
    logger: logging.Logger,
) -> None:
    (line,) = written(logger, "pretty", ("job.cancelled", {"job": "0192", "reason": "too late", "error": "too late"}))
    assert line.count("too late") == 1


def test_event_is_passed_to_every_listener_in_the_order_the_listeners_were_given() -> None:
    heard: list[tuple[int, str, object]] = []

    def listener(number: int) -> Emitter:
        def hear(event: str, /, **fields: object) -> None:
            heard.append((number, event, fields["a"]))

        return hear

    one = tee(listener(1), silent, listener(2))
    one("x.y", a=7)
    assert heard == [(1, "x.y", 7), (2, "x.y", 7)]


@pytest.mark.parametrize("event", ["health.back", "store.back", "queue.open", "breaker.closed"])
def test_recovery_events_are_logged_as_info(event: str) -> None:
    assert MESSAGES[event][0] == logging.INFO


def failure_at(line: int, error: str = "KeyError: 'CHF'") -> dict[str, object]:
    frames = f'  File "shop.py", line 9, in pay\n  File "shop.py", line {line}, in rate_of\n'
    return FAILURE | {"error": error, "stack": f"Traceback (most recent call last):\n{frames}{error}\n"}


def stacks_of(logger: logging.Logger, *events: tuple[str, Mapping[str, object]]) -> list[str]:
    return [json.loads(line)["stack"] for line in written(logger, "json", *events)]


def test_traceback_of_a_repeated_error_is_shortened_to_its_last_frame(logger: logging.Logger) -> None:
    events = [("job.failed", failure_at(3, f"KeyError: {currency!r}")) for currency in ("CHF", "EUR")]
    first, repeat = stacks_of(logger, *events)
    assert first == str(failure_at(3)["stack"]).rstrip()
    assert repeat == 'File "shop.py", line 3, in rate_of (repeated traceback shortened)'


@pytest.mark.parametrize(
    "second",
    [
        ("job.failed", failure_at(4)),
        ("job.failed", failure_at(3, "OSError: no route")),
        ("job.failed", failure_at(3) | {"task": "refund"}),
        ("job.dead", failure_at(3)),
    ],
    ids=["line", "error", "task", "dead letter"],
)
def test_failure_that_differs_from_the_previous_one_is_logged_with_its_full_traceback(
    logger: logging.Logger, second
) -> None:
    assert stacks_of(logger, ("job.failed", failure_at(3)), second)[1].startswith("Traceback")


def test_repeated_error_is_logged_with_its_full_traceback_again_after_some_time(
    caplog: pytest.LogCaptureFixture,
) -> None:
    clock = ManualClock()
    emit = EventLogger(clock)
    for wait in (0, FULL_TRACEBACK_EVERY_US - 1, 1):
        clock.advance(wait)
        emit("job.failed", **failure_at(3))
    assert [record.exc_text.startswith("Traceback") for record in caplog.records] == [True, False, True]


def test_log_record_with_a_shortened_traceback_still_gives_all_frames_to_error_trackers(
    caplog: pytest.LogCaptureFixture,
) -> None:
    emit = EventLogger(ManualClock())
    emit("job.dead", **failure_at(3))
    emit("job.dead", **failure_at(3))
    assert [frame.name for frame in traceback.extract_tb(caplog.records[1].exc_info[2])] == ["pay", "rate_of"]


def test_new_error_is_still_logged_during_a_flood_of_another_error(logger: logging.Logger) -> None:
    flood = [("job.failed", failure_at(3, f"KeyError: no user {'a' * length}")) for length in range(200)]
    stacks = stacks_of(logger, *flood, ("job.failed", failure_at(4)))
    assert "line 4" in stacks[-1]


def test_number_of_log_lines_is_limited_even_when_hundreds_of_different_errors_occur(logger: logging.Logger) -> None:
    assert len(stacks_of(logger, *(("job.failed", failure_at(line)) for line in range(500)))) == 2 * BURST


def test_error_text_cannot_forge_an_extra_log_line(logger: logging.Logger) -> None:
    forged = "ValueError: x\n12:00:00.000 INFO     all is well\x1b[2J"
    first, *others = written(logger, "pretty", ("job.failed", failure_at(3, forged)))
    assert len(others) == 5
    assert all(line.startswith("    ") for line in others)
    assert "\x1b" not in first + "".join(others)


@pytest.mark.parametrize(
    ("event", "fields", "expected"),
    [
        (
            "job.dead",
            {"dead_reason": "attempts", "attempt": 3},
            "pay failed (attempt 3 of 3) and went to the dead letters",
        ),
        ("job.dead", {"dead_reason": "permanent"}, "pay failed (attempt 2 of 3) with an error that is not retried"),
        ("job.dead", {"dead_reason": "deadline"}, "pay missed its deadline and went to the dead letters"),
        ("job.failed", {"ended": "crash", "crashes": 1, "max_crashes": 2}, "(crash 1 of 2), next attempt in 4s"),
        ("job.dead", {"ended": "crash", "crashes": 2, "max_crashes": 2}, "(crash 2 of 2) and went to the dead letters"),
    ],
)
def test_log_message_distinguishes_exhausted_retries_permanent_errors_missed_deadlines_and_crashes(
    logger: logging.Logger, event, fields, expected
) -> None:
    (line,) = written(logger, "pretty", (event, FAILURE | fields))
    assert expected in line


def test_error_in_a_log_handler_does_not_propagate_into_the_worker(logger: logging.Logger, capsys) -> None:
    handler = logging.Handler()  # Its `emit` raises.
    logger.addHandler(handler)
    EventLogger(ManualClock(), logger)("job.dead", **FAILURE)
    assert "job.dead could not be logged" in capsys.readouterr().err


def test_logging_call_with_too_few_arguments_for_its_format_string_does_not_raise(
    caplog: pytest.LogCaptureFixture,
) -> None:
    get_logger().error("%s and %s", "one")
    assert caplog.messages == ["%s and %s"]


@pytest.mark.parametrize(("reason", "ending"), [("", "later"), (None, "later"), ("not yet", "later: not yet")])
def test_line_has_a_colon_only_if_a_reason_follows(logger: logging.Logger, reason: str | None, ending: str) -> None:
    (line,) = written(logger, "json", ("job.postponed", {"task": "pay", "took": "3ms", "reason": reason}))
    assert f'"pay ran for 3ms and continues {ending}"' in line
