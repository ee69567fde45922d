"""A database loses power while a producer and a worker are busy.

All processes are killed, and the database's file system then discards every write that was not flushed. Each engine
has a control without flushes, which must lose jobs, and so shows that this method can find a loss.
"""

import json
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from pathlib import Path
from uuid import UUID

import pytest

from relet import App
from tests.crash.harness import Process
from tests.crash.loop_disk import LoopDisk, NotOwnDisk, loop_disk
from tests.support.commands import migrate
from tests.support.postgres import PostgresServer
from tests.support.waiting import until

pytestmark = pytest.mark.system

CUTS = [{"producer"}, {"worker"}, {"producer", "worker"}] * 2
"""The programs that are busy at each cut. Each is also alone, because the flushes of one would cover for the other."""
ENQUEUES_BEFORE_A_CUT = 200
SLOTS = 20

PRODUCER = """
import sys
from tests.crash import tasks

url, marks = sys.argv[1:]
tasks.app.settings = tasks.app.settings.override({"url": url})
while True:
    print(tasks.slow_thread_once.enqueue(marks).id, flush=True)
"""


class Machine:
    """A database on `disk`, a producer and a worker. They record what they have done in `folder`, on another disk."""

    def __init__(self, disk: LoopDisk, url: str, server: PostgresServer | None, folder: Path) -> None:
        self._disk = disk
        self._url = url
        self._server = server
        self._folder = folder
        self._marks = folder / "marks"
        self._marks.touch()
        self._may_finish = Path(f"{self._marks}.go")
        self._acknowledged: set[bytes] = set()

    def work_until_power_fails(self, busy: set[str]) -> set[bytes]:
        """Run these programs, cut the power, and return the acknowledged jobs that the database lacks afterwards."""
        starts_before = self.starts().total()
        self._may_finish.touch()
        if busy == {"worker"}:  # No job ends, because saving its result would flush the claims too.
            self._may_finish.unlink()
        with ExitStack() as running:
            if "producer" in busy:
                producer = running.enter_context(self._producer())
                until(lambda: len(_whole_lines(producer.out)) >= ENQUEUES_BEFORE_A_CUT)
            if "worker" in busy:
                running.enter_context(self._worker())
                until(lambda: self.starts().total() >= starts_before + SLOTS)
            if self._server:
                self._server.kill()
        self._disk.lose_power()
        if self._server:
            self._server.start()
        self._acknowledged.update(UUID(line).bytes for line in _whole_lines(self._folder / "producer"))
        with closing(App(self._url).open_store()) as store:
            return self._acknowledged - store.insights.jobs_by_id(list(self._acknowledged)).keys()

    def finish_jobs(self) -> None:
        self._may_finish.touch()
        jobs = list(self._acknowledged)
        with self._worker(), closing(App(self._url).open_store()) as store:
            until(lambda: len(store.insights.ended_among(jobs)) == len(jobs))

    def starts(self) -> Counter[str]:
        """Count how often each job has begun."""
        return Counter(line.split()[1] for line in _whole_lines(self._marks) if line.startswith("began"))

    def _producer(self) -> AbstractContextManager[Process]:
        return self._running("producer", "-c", PRODUCER, self._url, str(self._marks))

    def _worker(self) -> AbstractContextManager[Process]:
        settings = {"url": self._url, "slots": str(SLOTS), "poll": "50ms", "lock_dir": str(self._folder / "locks")}
        return self._running("worker", "-m", "tests.crash.serve", json.dumps(settings))

    @contextmanager
    def _running(self, name: str, *arguments: str) -> Iterator[Process]:
        process = Process([sys.executable, *arguments], self._folder / name)
        try:
            yield process
        finally:
            process.kill()


def _whole_lines(file: Path) -> list[str]:
    return file.read_text().split("\n")[:-1]


@contextmanager
def new_machine(engine: str, folder: Path, *, flushes: bool) -> Iterator[Machine]:
    with ExitStack() as stack:
        disk = stack.enter_context(loop_disk())
        server = None
        if engine == "sqlite":
            url = f"sqlite:///{disk.path}/jobs.db{'' if flushes else '?synchronous=normal'}"
        else:
            # The long delay keeps the server from flushing, in the background, a commit that did not wait for the disk.
            settings = {"fsync": "on" if flushes else "off", "wal_writer_delay": "10s"}
            server = stack.enter_context(PostgresServer.launch(disk.path / "postgres", settings=settings))
            url = server.url(server.create_database())
            migrate(url)
            disk.flush()  # The server's folder was created without a flush.
        yield Machine(disk, url, server, folder)


def test_power_loss_loses_no_job_and_repeats_none_with_at_most_once(engine: str, tmp_path: Path):
    with new_machine(engine, tmp_path, flushes=True) as machine:
        for busy in CUTS:
            assert machine.work_until_power_fails(busy) == set()
        machine.finish_jobs()

        assert set(machine.starts().values()) == {1}


def test_power_loss_loses_jobs_if_the_database_does_not_flush(engine: str, tmp_path: Path):
    with new_machine(engine, tmp_path, flushes=False) as machine:
        assert any(machine.work_until_power_fails(busy) for busy in CUTS)


def test_disk_that_is_not_mounted_does_not_shut_down_the_file_system_below_it():
    with loop_disk() as outer, loop_disk(outer.path) as inner:  # If the check fails, only the test's own disk is hit.
        inner.unmount()
        with pytest.raises(NotOwnDisk):
            inner.lose_power()

        (outer.path / "still writable").touch()
