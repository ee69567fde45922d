"""Test that logging does not block or grow without bound when the output is read slowly."""

import io
import logging
from threading import Event

from relet.logs.output import MAX_QUEUED_LINES, LineHandler
from tests.support.waiting import until


class StalledStream(io.StringIO):
    def __init__(self) -> None:
        super().__init__()
        self.stalled = Event()
        self.resumed = Event()

    def write(self, text: str) -> int:
        self.stalled.set()
        self.resumed.wait(60)
        return super().write(text)


def test_lines_that_do_not_fit_the_queue_are_dropped_and_counted() -> None:
    stream = StalledStream()
    handler = LineHandler(stream, logging.Formatter())
    record = logging.makeLogRecord({"name": "shop", "msg": "sold"})
    handler.emit(record)
    assert stream.stalled.wait(60)
    for _ in range(MAX_QUEUED_LINES + 3):
        handler.emit(record)
    stream.resumed.set()
    handler.close()
    until(lambda: stream.getvalue().count("\n") > 1)
    *lines, notice = stream.getvalue().splitlines()
    assert len(lines) == 1 + MAX_QUEUED_LINES
    assert notice.startswith("3 log lines were dropped")
