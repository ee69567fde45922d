"""Test that threads that enqueue concurrently share commits, and that every waiting thread is woken."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from relet import App
from relet.errors import ReletError
from relet.store.connections import lender


def test_each_thread_gets_its_own_result_when_enqueues_share_a_commit(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lender, "CHECK_INTERVAL_US", 90_000_000)  # A missed wakeup must hang the thread.
    app.queues["shut"].close()

    @app.task(name="note")
    def note(number: int) -> None: ...

    def enqueue(number: int) -> object:
        try:
            return note.options(queue="default" if number % 7 else "shut").enqueue(number).id
        except ReletError:
            return None

    usual = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(16) as pool:
            answers = list(pool.map(enqueue, range(200), timeout=80))
    finally:
        sys.setswitchinterval(usual)

    written = {job.args["number"]: job.id for job in app.jobs.walk()}
    assert answers == [written[number] if number % 7 else None for number in range(200)]
    assert len(written) == 171
