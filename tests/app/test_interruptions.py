"""Test enqueues from code that interrupts another call (signal handlers, log handlers, `__del__`) and after a fork.

An enqueue that was rejected or cancelled must never be written later.
"""

import asyncio
import logging
import multiprocessing
import os
import signal
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import psycopg
import pytest

from relet import App, Task
from relet.errors import UsageError


@pytest.fixture
def note(app: App) -> Task[[str], None]:
    @app.task(name="note")
    def note(what: str) -> None: ...

    return note


def notes(app: App) -> list[object]:
    return sorted(job.args["what"] for job in app.jobs.list())


class EnqueueOnDelete:
    """An object that enqueues a job when it is garbage collected."""

    def __init__(self, note: Task[[str], None]) -> None:
        self.note = note

    def __del__(self) -> None:
        self.note.enqueue("from __del__")


def by_signal(note: Task[[str], None]) -> None:
    before = signal.signal(signal.SIGUSR1, lambda _number, _frame: note.enqueue("from a handler"))
    try:
        signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, before)


def by_log(note: Task[[str], None]) -> None:
    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            note.enqueue(record.getMessage())

    logger, handler = logging.getLogger("tests.interrupting"), Handler()
    logger.addHandler(handler)
    try:
        logger.warning("from a log")
    finally:
        logger.removeHandler(handler)


@pytest.mark.parametrize("interrupt", [by_signal, by_log, EnqueueOnDelete], ids=["signal", "log", "del"])
def test_signal_handlers_and_similar_callbacks_can_enqueue_during_a_database_call(
    app: App, note: Task[[str], None], interrupt: Callable[[Task[[str], None]], object]
) -> None:
    with app._shared_store.use() as store:  # Hold the shared connection, as any app method does.
        interrupt(note)
        assert sum(store.insights.counts().values()) == 0
    assert len(notes(app)) == 1


def interrupt_next_write(store, monkeypatch: pytest.MonkeyPatch, interrupt: Callable[[], object]) -> None:
    real = type(store).enqueue

    def interrupted(self, *given: object) -> object:
        monkeypatch.undo()
        interrupt()
        return real(self, *given)  # type: ignore[arg-type]

    monkeypatch.setattr(type(store), "enqueue", interrupted)


def test_job_is_saved_when_a_signal_handler_enqueues_it_in_the_middle_of_another_enqueue(
    app: App, note: Task[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    note.enqueue("first")
    with app._shared_store.use() as store:
        interrupt_next_write(store, monkeypatch, lambda: by_signal(note))
    note.enqueue("second")
    assert notes(app) == ["first", "from a handler", "second"]


def test_nested_enqueues_from_a_signal_handler_and_a_log_handler_are_both_saved(
    app: App, note: Task[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    with app.transaction(), app._shared_store.use() as store:
        interrupt_next_write(store, monkeypatch, lambda: by_log(note))
        by_signal(note)
    assert notes(app) == ["from a handler", "from a log"]


def test_reading_job_state_works_while_this_thread_holds_the_connection(app: App, note: Task[[str], None]) -> None:
    job = note.enqueue("first")
    with app._shared_store.use():
        assert job.state == "ready"


def test_rejected_enqueue_from_signal_handler_is_logged(
    app: App, note: Task[[str], None], caplog: pytest.LogCaptureFixture
) -> None:
    app.queues["default"].close("stock-taking")
    with app._shared_store.use():
        by_signal(note)
    assert "Failed to enqueue note" in caplog.text
    assert "stock-taking" in caplog.text


def test_async_enqueue_saves_its_job_exactly_once_even_if_python_cannot_start_a_new_thread(
    app: App, note: Task[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(self: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async def main() -> None:
        monkeypatch.setattr(threading.Thread, "start", full)
        await note.aenqueue("at the limit")
        monkeypatch.undo()
        await note.aenqueue("after it")

    asyncio.run(main())
    assert notes(app) == ["after it", "at the limit"]


def test_async_enqueue_that_is_cancelled_before_its_write_starts_creates_no_job(
    app: App, note: Task[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relet.store.connections.lender.SPARE_AFTER_US", 90_000_000)

    async def main() -> None:
        waiting = asyncio.create_task(note.aenqueue("cancelled"))
        while not app._shared_store._process_connection().commit_queue.requests:  # noqa: ASYNC110  no event to await
            await asyncio.sleep(0.001)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting

    with app._shared_store.use():
        asyncio.run(main())
    note.enqueue("another")
    assert notes(app) == ["another"]


@pytest.mark.slow
def test_process_forked_while_other_threads_are_enqueuing_can_enqueue_its_own_jobs(shared_url: str) -> None:
    app, other = App(shared_url), App(shared_url)

    @app.task(name="note")
    def note(what: str) -> None: ...

    over = threading.Event()

    def keep_enqueuing(name: str) -> None:
        while not over.is_set():
            (app if name == "one" else other).enqueue_by_name("note", {"what": name})

    def child() -> None:
        signal.alarm(30)
        note.enqueue("child")
        other.enqueue_by_name("note", {"what": "child"})

    threads = [threading.Thread(target=keep_enqueuing, args=(name,)) for name in ("one", "two")]
    for thread in threads:
        thread.start()
    try:
        for _ in range(5):
            process = multiprocessing.get_context("fork").Process(target=child)
            process.start()
            process.join()
            assert process.exitcode == 0
    finally:
        over.set()
        for thread in threads:
            thread.join()
    assert sum(job.args["what"] == "child" for job in app.jobs.walk()) == 10
    app.close()
    other.close()


@pytest.mark.slow
@pytest.mark.parametrize("function", ["clock", "ids", "jobs", "_switch_to_test_store", "enqueue_with_retries"])
def test_child_process_can_enqueue_when_forked_during_the_first_enqueue(shared_url: str, function: str) -> None:
    app = App(shared_url)
    paused, forked = threading.Event(), threading.Event()

    def pause(frame, event, _):
        if event == "call" and frame.f_back.f_code.co_name == function:
            paused.set()
            forked.wait()

    def first_call() -> None:
        sys.setprofile(pause)
        app.enqueue_by_name("note", {"what": "parent"})

    def child() -> None:
        signal.alarm(30)
        app.enqueue_by_name("note", {"what": "child"})

    thread, process = threading.Thread(target=first_call), multiprocessing.get_context("fork").Process(target=child)
    thread.start()
    assert paused.wait(30)
    process.start()
    forked.set()
    thread.join()
    process.join()
    with app:
        assert notes(app) == ["child", "parent"]


def test_enqueue_fails_at_once_in_a_process_that_was_forked_inside_a_sqlite_transaction(
    app: App, note: Task[[str], None]
) -> None:
    if not app.url.startswith("sqlite:////") or ":memory:" in app.url:
        pytest.skip("only SQLite files have this restriction")
    with app.transaction():
        note.enqueue("parent")
        child = os.fork()
        if child == 0:
            signal.alarm(20)
            try:
                note.enqueue("child")
            except UsageError as error:
                os._exit(0 if "forked" in str(error) else 2)
            os._exit(1)
        assert os.waitpid(child, 0)[1] == 0


def test_forked_process_does_not_enqueue_into_the_open_transaction_of_its_parent(shared_url: str) -> None:
    is_file = shared_url.startswith("sqlite")
    mine = sqlite3.connect(shared_url.removeprefix("sqlite:///")) if is_file else psycopg.connect(shared_url)
    with App(shared_url) as app, closing(mine):
        with app.bind(mine):
            child = multiprocessing.get_context("fork").Process(
                target=app.enqueue_by_name, args=("note", {"what": "child"})
            )
            child.start()
            child.join()
            app.enqueue_by_name("note", {"what": "parent"})
        mine.rollback()
        assert notes(app) == ["child"]


def test_transaction_block_cannot_be_split_across_thread_pool_calls(
    app: App,
) -> None:
    @contextmanager
    def dependency() -> Iterator[None]:
        with app.bind(object()):
            yield

    @contextmanager
    def own() -> Iterator[None]:
        with app.transaction():
            yield

    with ThreadPoolExecutor(1) as pool:
        for made in (dependency, own):
            with pytest.raises(UsageError, match="async def"):
                pool.submit(made().__enter__).result()

        def whole() -> None:
            with dependency(), own():
                pass

        pool.submit(whole).result()
