"""Fixtures that provide a store, an app and workers, and that check for leaked threads and processes."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

from relet.settings import Settings
from relet.store.port.rows import JobRow
from relet.store.port.store import Store
from relet.work.worker import Worker
from tests.support.sqlite import put_database
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks


class Sandbox:
    """The app of the `tasks` module, connected to a separate store for one test."""

    def __init__(self, url: str, folder: Path) -> None:
        self.url = url
        self.path = folder / "ledger"
        self.ledger = str(self.path)
        self.folder = folder
        self.events: list[tuple[str, dict[str, Any]]] = []
        self._stack = ExitStack()
        code = {"url": url, "lease": "60s", "poll": "50ms", "cancel_grace": "300ms", "lock_dir": str(folder / "locks")}
        tasks.app.settings = Settings.load(code=code, env={}, cwd=folder)
        self.store: Store = tasks.app.open_store()

    def worker(self, **given: Any) -> Worker:
        """Start a worker that runs until the end of the test."""
        worker = tasks.app.worker(emit=self._emit, **given)
        worker.start()
        self._stack.callback(self._end, worker)
        return worker

    @staticmethod
    def _end(worker: Worker) -> None:
        worker.stop()
        assert worker.wait(WAIT_SECONDS), "the worker did not end"

    def _emit(self, event: str, /, **fields: Any) -> None:
        self.events.append((event, fields))

    def emitted(self, event: str) -> list[dict[str, Any]]:
        """Return the fields of every emitted event with this name."""
        return [fields for name, fields in self.events if name == event]

    def lines(self) -> list[str]:
        """Return the lines that tasks have written to the ledger file."""
        return self.path.read_text().split("\n")[:-1] if self.path.exists() else []

    def row(self, job: Any) -> JobRow:
        """Read the job's row from the store."""
        row = self.store.insights.job(job.id.bytes)
        assert row is not None
        return row

    def ended(self, job: Any, seconds: float = WAIT_SECONDS) -> JobRow:
        """Wait until the job has finished, and return its row."""
        until(lambda: self.row(job).state.ended, seconds)
        return self.row(job)

    def let_jobs_finish(self) -> None:
        """Send the signal that `tasks.wait_for_signal` and the `stubborn` tasks wait for."""
        tasks.signal_file(self.ledger).touch()

    def run_until_time_limit(self, task: Any, option: str, *, lines: int) -> JobRow:
        """Run a task until its "timeout" or "deadline" ends it, after it has written this many ledger lines.

        On a busy machine, the limit can pass before the task gets that far. It then runs again with a longer limit.
        """
        for seconds in (1, 5, 30):
            self.path.unlink(missing_ok=True)
            row = self.ended(task.options(**{option: seconds}).enqueue(self.ledger), seconds + WAIT_SECONDS)
            if len(self.lines()) >= lines:
                return row
        raise AssertionError(f"{task.name} wrote only {self.lines()}")

    def close(self) -> None:
        """Stop the workers and close the store."""
        self.let_jobs_finish()
        self._stack.close()
        self.store.close()
        tasks.app.close()


def _open(url: str, folder: Path) -> Iterator[Sandbox]:
    before = _present()
    sandbox = Sandbox(url, folder)
    try:
        yield sandbox
    finally:
        sandbox.close()
    _nothing_left(before)


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    """Provide the test app on a SQLite file."""
    put_database(tmp_path / "jobs.db")
    yield from _open(f"sqlite:///{tmp_path}/jobs.db", tmp_path)


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.slow)])
def any_sandbox(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Sandbox]:
    """Provide the test app on SQLite and on PostgreSQL."""
    if request.param == "sqlite":
        put_database(tmp_path / "jobs.db")
        yield from _open(f"sqlite:///{tmp_path}/jobs.db", tmp_path)
        return
    yield from _open(request.getfixturevalue("kept_pg_url"), tmp_path)


def _present() -> set[str]:
    """Return the current worker threads and descendant processes, except PostgreSQL servers."""
    present = {thread.name for thread in threading.enumerate() if thread.name.startswith("relet-")}
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if child.name() != "postgres":
                present.add(f"process {child.pid}")
    return present


def _nothing_left(before: set[str]) -> None:
    """Assert that every thread and process started by a worker has exited."""
    try:
        until(lambda: _present() <= before)
    except AssertionError:
        raise AssertionError(f"left behind: {_present() - before}") from None
