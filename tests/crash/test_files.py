"""A SQLite file that has many writers, is locked or rebuilt by another program, is read-only, or is full."""

import re
import signal
import subprocess
import sys
import threading
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import pytest
from msgspec.structs import replace

from relet import App, State
from relet.errors import StoreFull, StoreUnavailable
from tests.crash import tasks
from tests.crash.harness import ROOT, Harness
from tests.store.helpers import new
from tests.support import warm
from tests.support.programs import require_program
from tests.support.waiting import until
from tests.work.timing import BUSY_HEARTBEAT


def produce(url: str, count: int, *prefix: str) -> "subprocess.Popen[str]":
    command = [*prefix, sys.executable, "-m", "tests.crash.produce", url, str(count)]
    return warm.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def acknowledged(process: "subprocess.Popen[str]") -> list[str]:
    """Wait for the producer to exit successfully, and return the job ids that it printed."""
    out, err = process.communicate(timeout=60)
    assert process.returncode == 0, err
    return out.split()


# ── many writers ──────────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
def test_eight_writer_processes_get_no_database_locked_error(sqlite_harness: Harness) -> None:
    workers = [sqlite_harness.process(**BUSY_HEARTBEAT) for _ in range(2)]
    producers = [produce(sqlite_harness.url, 40) for _ in range(6)]
    made = [job for producer in producers for job in acknowledged(producer)]
    assert len(set(made)) == 240
    until(lambda: sqlite_harness.rows("select count(*) from relet.finished") == [(240,)])
    for worker in workers:
        for event in (
            "store.unavailable",
            "store.unknown",
            "store.refused",
            "lease.late",
            "chore.failed",
            "worker.defect",
        ):
            assert not worker.events_named(event)
    assert sqlite_harness.rows("select count(*) from relet.attempt") == [(0,)]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "sqlite+stdlib"])
@pytest.mark.parametrize("parent", ["keep", "close"])
@pytest.mark.parametrize("child", ["exit", "kill"])
def test_no_enqueued_job_is_lost_when_a_process_forks_after_opening_the_sqlite_file(
    tmp_path: Path, engine: str, parent: str, child: str
) -> None:
    """SQLite tracks file locks per process, which goes wrong if a forked child keeps using its parent's state."""
    url = f"{engine}:///{tmp_path}/jobs.db"
    command = [sys.executable, "-m", "tests.crash.fork", url, parent, child]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    ids = done.stdout.split()
    assert len(ids) == (20 if parent == "keep" else 15)
    with closing(App(url).open_store()) as store:
        found = store.insights.counts()[State.READY]
    assert found == len(ids), "acknowledged jobs are gone"


@pytest.mark.slow
def test_no_job_is_lost_when_several_processes_create_the_sqlite_file_at_the_same_time(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    producers = [produce(url, 3) for _ in range(5)]
    made = [job for producer in producers for job in acknowledged(producer)]
    with closing(App(url).open_store()) as store:
        assert store.insights.counts()[State.READY] == len(set(made)) == 15


_DIES_WHILE_IT_MAKES_THE_FILE = """
import os, sys
from relet.store.open import open_store
from relet.store.sqlite.driver import ApswDriver

execute, left = ApswDriver.execute, [int(sys.argv[2])]

def counted(self, sql, values=()):
    left[0] -= 1
    if not left[0]:
        os.kill(os.getpid(), 9)
    return execute(self, sql, values)

ApswDriver.execute = counted
open_store(sys.argv[1])
"""


@pytest.mark.slow
@pytest.mark.parametrize("statement", [8, 13, 20, 35])
def test_file_is_usable_after_process_dies_while_creating_schema(tmp_path: Path, statement: int) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    died = warm.run([sys.executable, "-c", _DIES_WHILE_IT_MAKES_THE_FILE, url, str(statement)], check=False)
    assert died.returncode == -signal.SIGKILL
    made = acknowledged(produce(url, 2))
    with closing(App(url).open_store()) as store:
        assert store.insights.counts()[State.READY] == len(made) == 2


# ── other programs using the file ──
@pytest.mark.slow
def test_long_read_transaction_does_not_block_workers(sqlite_harness: Harness) -> None:
    file = sqlite_harness.url.removeprefix("sqlite:///")
    tasks.add.enqueue(1, 1)
    with closing(apsw.Connection(file)) as reader:
        reader.execute("begin")
        (before,) = reader.execute("select count(*) from relet_job").fetchall()
        worker = sqlite_harness.worker(slots="50", **BUSY_HEARTBEAT)
        for _ in range(10):
            tasks.app.enqueue_many(tasks.add.call(n, 1) for n in range(200))
        until(lambda: worker.status().jobs_completed == 2001)
        assert not sqlite_harness.events_named("lease.late")
        assert reader.execute("select count(*) from relet_job").fetchall() == [before]
        grown = Path(f"{file}-wal").stat().st_size
    tasks.app.enqueue_many(tasks.add.call(n, 1) for n in range(500))
    until(lambda: worker.status().jobs_completed == 2501)
    assert Path(f"{file}-wal").stat().st_size <= max(grown, 8_000_000), "the log is used again when the reader has gone"


_REBUILD = """
import sys, time, apsw
connection = apsw.Connection(sys.argv[1])
connection.set_busy_timeout(30000)
for _ in range(6):
    connection.execute("vacuum")
    connection.execute("pragma wal_checkpoint(truncate)").fetchall()
    time.sleep(0.05)
connection.execute("vacuum into ?", (sys.argv[1] + ".copy",))
"""


@pytest.mark.slow
def test_worker_keeps_running_while_another_process_vacuums_and_copies_the_database(sqlite_harness: Harness) -> None:
    file = sqlite_harness.url.removeprefix("sqlite:///")
    tasks.app.enqueue_many(tasks.add.call(n, 1) for n in range(2000))
    worker = sqlite_harness.worker(slots="20", **BUSY_HEARTBEAT)
    other = subprocess.Popen([sys.executable, "-c", _REBUILD, file], stderr=subprocess.PIPE, text=True)
    made = 0
    while other.poll() is None:
        tasks.add.enqueue(1, 1)
        made += 1
    assert other.communicate()[1] == ""
    until(lambda: worker.status().jobs_completed == 2000 + made)
    for event in ("session.lost", "worker.defect", "store.refused", "job.fenced"):
        assert not sqlite_harness.events_named(event)
    with closing(App(f"sqlite:///{file}.copy").open_store()) as copy:
        assert sum(copy.insights.counts().values()) >= 2000


@pytest.mark.slow
def test_enqueue_and_worker_wait_while_another_connection_holds_the_sqlite_write_lock(sqlite_harness: Harness) -> None:
    sqlite_harness.worker(heartbeat="500ms")
    job = tasks.fetch.enqueue(sqlite_harness.marks_path, 1)
    until(lambda: sqlite_harness.marks("began"))
    with closing(apsw.Connection(sqlite_harness.url.removeprefix("sqlite:///"))) as other:
        other.set_busy_timeout(5000)
        other.execute("begin immediate")
        Path(f"{sqlite_harness.marks_path}.go").touch()
        answered = threading.Event()
        enqueue = threading.Thread(target=lambda: (tasks.add.enqueue(1, 1), answered.set()))
        enqueue.start()
        time.sleep(1.0)
        assert not answered.is_set()
        other.execute("rollback")
    enqueue.join(10)
    assert answered.is_set()
    row = sqlite_harness.ended(job)
    assert (row.state, row.epoch, row.attempt) == (State.SUCCEEDED, 1, 0)


@pytest.mark.slow
def test_worker_and_producer_use_the_new_database_file_after_it_is_deleted_and_recreated(
    sqlite_harness: Harness,
) -> None:
    worker = sqlite_harness.worker(lease="5s")
    sqlite_harness.ended(tasks.add.enqueue(1, 1))
    file = sqlite_harness.url.removeprefix("sqlite:///")
    for end in ("", "-wal", "-shm"):
        Path(f"{file}{end}").unlink()
    made = acknowledged(produce(sqlite_harness.url, 3))
    mine = tasks.add.enqueue(2, 2)
    until(lambda: sqlite_harness.rows("select count(*) from relet.finished") == [(len(made) + 1,)])
    assert sqlite_harness.ended(mine).state is State.SUCCEEDED
    until(lambda: worker.status().jobs_completed == 5)


# ── read-only file ──
@pytest.mark.slow
def test_read_only_file_gives_clear_error(small_disk: Path, tmp_path: Path) -> None:
    url = f"sqlite:///{small_disk}/jobs.db"
    harness = Harness("sqlite", url, tmp_path)
    try:
        tasks.add.enqueue(1, 2)
        tasks.app.close()
        harness.store.close()
        subprocess.run(["mount", "-o", "remount,ro", str(small_disk)], check=True)
        with pytest.raises(StoreUnavailable, match="Nothing was written"):
            tasks.add.enqueue(1, 2)
        worker = harness.command("worker", "-A", "tests.crash.tasks:app", "--url", url, "--patience", "1s")
        assert worker.ended() == 5
        assert "Traceback" not in "\n".join(worker.stderr_lines())
        assert len(worker.stderr_lines()) < 12
        subprocess.run(["mount", "-o", "remount,rw", str(small_disk)], check=True)
        assert harness.rows("select count(*) from relet.job") == [(1,)]
    finally:
        harness.close()


# ── full disk ──
class SizeLimitedApp:
    """A wrapper for the app whose stores cannot grow beyond `pages` pages."""

    def __init__(self) -> None:
        self.pages = 2**30

    def __getattr__(self, name: str) -> Any:
        return getattr(tasks.app, name)

    def _pin_store(self, worker: object) -> Any:
        return tasks.app._pin_store(worker)

    def open_store(self) -> Any:
        return _CappedStore(tasks.app.open_store(), self)


class _CappedStore:
    def __init__(self, store, capped_app: SizeLimitedApp) -> None:
        self._store = store
        self._app = capped_app

    def __getattr__(self, name: str) -> Any:
        self._store._db.driver.execute(f"pragma max_page_count = {self._app.pages}")  # type: ignore[attr-defined]
        return getattr(self._store, name)


def test_full_database_rejects_new_jobs_and_the_worker_saves_its_results_once_space_is_free(
    sqlite_harness: Harness,
) -> None:
    capped_app = SizeLimitedApp()
    sqlite_harness.worker(capped_app, lease="10s")
    waiting = [tasks.fetch.enqueue(sqlite_harness.marks_path, 100_000) for _ in range(5)]
    until(lambda: len(sqlite_harness.marks("began")) == 5)
    capped_app.pages = 1  # SQLite raises this to the current size, so the file cannot grow
    with closing(capped_app.open_store()) as store, pytest.raises(StoreFull, match="Free disk space"):
        any(store.enqueue([_job(n)]) is None for n in range(5000))
    before = sqlite_harness.rows("select count(*) from relet.job")
    Path(f"{sqlite_harness.marks_path}.go").touch()
    until(lambda: len(sqlite_harness.marks("ended")) == 5)
    until(lambda: sqlite_harness.events_named("store.full"))
    capped_app.pages = 2**30
    rows = [sqlite_harness.ended(job) for job in waiting]
    assert {(row.state, row.epoch, row.attempt) for row in rows} == {(State.SUCCEEDED, 1, 0)}
    assert len(sqlite_harness.marks("ended")) == 5, "nothing ran twice"
    assert sqlite_harness.rows("select count(*) from relet.job") == before


def _job(n: int) -> Any:

    return replace(new("nobody.knows", args="{" + f'"n":"{"x" * 2000}"' + "}"), id=n.to_bytes(16, "big"))


@pytest.mark.slow
def test_worker_survives_full_disk_without_losing_jobs(small_disk: Path, tmp_path: Path) -> None:
    harness = Harness("sqlite", f"sqlite:///{small_disk}/jobs.db", tmp_path)
    try:
        harness.worker(lease="20s")
        waiting = [tasks.rest.enqueue(harness.marks_path, 0.5) for _ in range(5)]
        until(lambda: len(harness.marks("began")) == 5)
        _fill(small_disk / "filler")
        made: list[Any] = []
        with pytest.raises((StoreFull, StoreUnavailable)) as refusal:
            made.extend(tasks.add.enqueue(n, 1) for n in range(5000))
        assert isinstance(refusal.value, StoreFull), refusal.value
        until(lambda: len(harness.marks("ended")) == 5)
        (small_disk / "filler").unlink()
        after = tasks.add.enqueue(1, 2)
        rows = [harness.ended(job) for job in (*waiting, *made, after)]
        assert {(row.state, row.attempt, row.crashes) for row in rows} == {(State.SUCCEEDED, 0, 0)}
        assert not harness.events_named("worker.defect")
        assert harness.rows("pragma integrity_check") == [("ok",)]
    finally:
        harness.close()
    harness.check()


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "sqlite+stdlib"])
@pytest.mark.filterwarnings("ignore:SQLite .* can corrupt")
def test_opening_the_database_on_a_full_disk_raises_a_store_full_error(small_disk: Path, engine: str) -> None:
    url = f"{engine}:///{small_disk}/jobs.db"
    App(url).open_store().close()
    _fill(small_disk / "filler")
    for one in (url, f"{engine}:///{small_disk}/new.db"):
        with pytest.raises(StoreFull, match="Free disk space"):
            App(one).open_store()
    (small_disk / "filler").unlink()
    with closing(App(url).open_store()) as store:
        store.enqueue([_job(1)])


_WRITES_UNTIL_A_LIMIT = """
import resource, signal, sys
from pathlib import Path
from relet import App, errors

app = App(sys.argv[1])

@app.task(name="book")
def book(line: str) -> None: ...

book.enqueue("")
size = Path(sys.argv[2]).stat().st_size
resource.setrlimit(resource.RLIMIT_FSIZE, (size + 100_000, size + 100_000))
done = 1
try:
    while done < 1_000:
        book.enqueue("x" * 10_000)
        done += 1
except errors.StoreFull:
    print(done)
"""


@pytest.mark.slow
def test_reaching_the_file_size_limit_raises_a_store_full_error(tmp_path: Path) -> None:
    file = tmp_path / "jobs.db"
    url = f"sqlite:///{file}"
    ran = warm.run(
        [sys.executable, "-c", _WRITES_UNTIL_A_LIMIT, url, str(file)], capture_output=True, text=True, check=True
    )
    with closing(App(url).open_store()) as store:
        assert store.insights.counts()[State.READY] == int(ran.stdout), "all that was acknowledged, and no more"


def _fill(file: Path) -> None:
    with file.open("wb", buffering=0) as filler:
        try:
            while True:
                filler.write(b"x" * 4096)
        except OSError:
            return


# ── power loss ──
@pytest.mark.system
def test_job_is_synced_to_disk_before_enqueue_returns(tmp_path: Path) -> None:
    """The system call trace must show a sync before each acknowledgement."""
    strace = require_program("strace")
    trace = tmp_path / "trace"
    url = f"sqlite:///{tmp_path}/jobs.db"
    asked = (strace, "-f", "-s", "99", "-o", str(trace), "-e", "trace=fsync,fdatasync,write")
    process = produce(url, 5, *asked)
    out, err = process.communicate(timeout=60)
    if process.returncode != 0 and "ptrace" in err:
        pytest.skip(f"strace may not trace here: {err.strip()}")
    assert process.returncode == 0, err
    story = "".join(_letters(trace.read_text(), out.split()))
    assert story.count("A") == 5, story
    assert re.fullmatch("(S+A){5}S*", story), f"an acknowledgement without a sync before it: {story}"


def _letters(trace: str, ids: list[str]) -> list[str]:
    """Reduce the trace to letters: S for a successful sync, A for an acknowledgement."""
    letters: list[str] = []
    for line in trace.splitlines():
        if re.search(r"(fsync|fdatasync).*= 0$", line):
            letters.append("S")
        elif "write(1, " in line and any(one in line for one in ids):
            letters.append("A")
    return letters
