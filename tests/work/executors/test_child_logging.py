"""Test the log records that a child process sends to its worker."""

import logging

import pytest

from relet.work.executors.log_relay import RelayHandler, relay


@pytest.fixture
def handler() -> RelayHandler:
    handler = RelayHandler()
    handler.send = lambda line: relay(line, None)
    return handler


def record(text: str, level: int = logging.ERROR, **fields: object) -> logging.LogRecord:
    return logging.makeLogRecord({"name": "shop", "msg": text, "levelno": level, **fields})


def test_log_record_from_a_child_process_keeps_its_extra_fields_time_and_traceback(
    handler: RelayHandler, caplog: pytest.LogCaptureFixture
):
    handler.handle(record("%d%% paid", args=(50,), order="A7", created=1000.5, exc_text="KeyError: 'CHF'"))
    (logged,) = caplog.records
    assert (logged.getMessage(), logged.order, logged.created) == ("50% paid", "A7", 1000.5)
    assert "KeyError: 'CHF'" in caplog.text


def test_log_level_of_the_worker_filters_records_from_a_child_process(
    handler: RelayHandler, caplog: pytest.LogCaptureFixture
):
    caplog.set_level(logging.ERROR, "shop")
    caplog.set_level(logging.INFO)
    handler.handle(record("noise", logging.WARNING))
    handler.handle(record("declined"))
    assert caplog.messages == ["declined"]


def test_process_forked_by_a_job_logs_to_stderr_instead_of_the_worker(
    handler: RelayHandler, caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
):
    handler.use_stderr()
    handler.handle(record("declined"))
    assert (capsys.readouterr().err, caplog.messages) == ("declined\n", [])


def test_child_process_keeps_the_logging_configuration_of_the_application(
    handler: RelayHandler, caplog: pytest.LogCaptureFixture
):
    caplog.set_level(logging.INFO)
    handler.attach(logging.ERROR)
    assert (handler in logging.root.handlers, logging.root.level) == (False, logging.INFO)
