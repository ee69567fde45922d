"""Check that fields reach the records of any logger, and never get in the way of the application's own."""

import logging

import pytest

from relet.introspection.logging import add_to_log_records


@pytest.fixture(autouse=True)
def with_fields(monkeypatch):
    monkeypatch.setattr(logging.Logger, "makeRecord", logging.Logger.makeRecord)
    add_to_log_records(lambda: {"first": "ours", "second": "ours"})


def test_extra_with_the_same_name_is_kept(caplog):
    logging.getLogger("shop").warning("hello", extra={"first": "theirs"})
    assert [(record.first, record.second, record.filename) for record in caplog.records] == [
        ("theirs", "ours", "test_logging.py")
    ]


def test_later_record_factory_keeps_its_fields_and_gets_ours(caplog):
    def factory(*args, **kwargs):
        record = logging.LogRecord(*args, **kwargs)
        record.first = "theirs"
        return record

    previous = logging.getLogRecordFactory()
    logging.setLogRecordFactory(factory)
    try:
        logging.getLogger("shop").warning("hello")
    finally:
        logging.setLogRecordFactory(previous)
    assert [(record.first, record.second) for record in caplog.records] == [("theirs", "ours")]
