"""The SQLite file is deleted, renamed or replaced while a store has it open."""

import logging
import os
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from relet.errors import OutcomeUnknown, StoreError, StoreUnavailable
from relet.store.open import open_store
from relet.store.port.rows import JobFilter
from relet.store.port.store import Store
from tests.store.helpers import Worker, ids, news, put, put_new

Open = Callable[[], Store]
SCHEMES = ["sqlite", "sqlite+stdlib"]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "jobs.db"


@pytest.fixture(params=SCHEMES)
def opens(request: pytest.FixtureRequest, file: Path) -> Iterator[Open]:
    """Provide a function that opens a store on the test's file."""
    opened: list[Store] = []

    def one() -> Store:
        opened.append(open_store(f"{request.param}:///{file}"))
        return opened[-1]

    yield one
    for store in opened:
        store.close()


pytestmark = pytest.mark.filterwarnings("ignore:SQLite .* can corrupt")


def job_ids(store: Store) -> set[bytes]:
    return {job.id for job in store.insights.jobs(JobFilter())}


def remove(file: Path, *, logs: bool) -> None:
    file.unlink()
    if logs:
        for end in ("-wal", "-shm"):
            Path(f"{file}{end}").unlink(missing_ok=True)


@pytest.mark.slow
@pytest.mark.parametrize("logs", [True, False])
def test_worker_switches_to_the_new_database_file_after_the_old_one_is_deleted_and_recreated(
    opens: Open, file: Path, caplog: pytest.LogCaptureFixture, *, logs: bool
):
    worker = Worker(opens())
    put(worker.store, *news(3))
    remove(file, logs=logs)
    fresh = put_new(opens())

    assert not worker.renew().live
    assert ids(Worker(worker.store).claim()) == [fresh]
    (logged,) = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert "its file was replaced while it was open" in logged.getMessage()
    assert "3 unfinished jobs" in logged.getMessage()


@pytest.mark.slow
def test_deleted_file_is_recreated_and_lost_jobs_are_logged(opens: Open, file: Path, caplog: pytest.LogCaptureFixture):
    store, other = opens(), opens()
    put(store, *news(2))
    remove(file, logs=True)

    job = put_new(store)

    assert job_ids(other) == {job}
    assert job_ids(store) == {job}
    (logged,) = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    assert "was deleted" in logged
    assert "2 unfinished jobs" in logged


def test_backup_can_safely_replace_a_database_file_that_is_still_open(opens: Open, file: Path, tmp_path: Path):
    """The old file's write-ahead log is still in the directory, and applying it would corrupt the restored file."""
    stores = [opens() for _ in range(3)]
    before = put(stores[0], *news(20))
    copy = tmp_path / "copy.db"
    library = sqlite3.connect if stores[0].url.startswith("sqlite+stdlib") else apsw.Connection
    with closing(library(str(file))) as reader:
        reader.execute("vacuum into ?", (str(copy),))
    later = put(stores[1], *news(500))
    os.replace(copy, file)  # noqa: PTH105  as a shell does

    assert [job_ids(store) >= set(before) for store in stores] == [True] * 3
    assert not any(job_ids(store) & set(later) for store in stores)
    new = put(stores[2], *news(50))
    assert len(Worker(stores[0]).claim(100)) == 70
    for store in stores:
        store.close()
    with closing(apsw.Connection(str(file))) as reader:
        assert reader.execute("pragma integrity_check").fetchall() == [("ok",)]
        assert reader.execute("select count(*) from relet_job").fetchall() == [(20 + len(new),)]


@pytest.mark.slow
def test_database_file_renamed_while_open_keeps_all_the_jobs_enqueued_before_the_rename(
    opens: Open, file: Path, tmp_path: Path
):
    store = opens()
    jobs = put(store, *news(30))
    moved = tmp_path / "moved.db"
    file.rename(moved)
    put_new(store)

    with closing(open_store(f"sqlite:///{moved}")) as old:
        assert job_ids(old) == set(jobs)


@pytest.mark.slow
def test_idle_worker_is_notified_of_new_jobs_after_the_database_file_is_replaced(file: Path):
    with closing(open_store(f"sqlite:///{file}")) as sleeper, closing(open_store(f"sqlite:///{file}")) as store:
        notifier = sleeper.notifier()
        if notifier is None:
            pytest.skip("this system has no notifier support")
        remove(file, logs=True)
        put_new(store)
        Worker(sleeper).claim()
        notifier.take()
        put_new(store)

        assert notifier.take()


@pytest.mark.slow
def test_deleted_directory_raises_clear_error(opens: Open, file: Path):
    store = opens()
    shutil.rmtree(file.parent)

    with pytest.raises(StoreError, match="does not exist"):
        put_new(store)


def lose_log(file: Path) -> None:
    """Drop this process's locks, and let another process close the store, which then deletes the log."""
    file.read_bytes()
    program = (
        "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); db.execute('select 1 from relet_job'); db.close()"
    )
    subprocess.run([sys.executable, "-c", program, file], check=True)
    if Path(f"{file}-wal").exists() and sqlite3.sqlite_version_info >= (3, 54):
        pytest.skip("This SQLite does not delete the log.")
    assert not Path(f"{file}-wal").exists()


def test_no_connection_of_a_process_writes_after_its_log_was_deleted(opens: Open, file: Path):
    store = opens()
    jobs = put(store, *news(3))
    lose_log(file)
    with pytest.raises(StoreUnavailable, match="log was deleted"):
        put_new(store)
    with pytest.raises(StoreUnavailable, match="log was deleted"):
        opens()
    store.close()
    assert job_ids(opens()) == set(jobs)


def test_commit_is_not_confirmed_if_its_log_was_deleted_meanwhile(opens: Open, file: Path):
    with pytest.raises(OutcomeUnknown, match="log was deleted"), opens()._db.write():
        Path(f"{file}-wal").unlink()


@pytest.mark.parametrize(("umask", "mode"), [(0o022, 0o640), (0o002, 0o660)])
def test_new_store_is_closed_to_other_users(opens: Open, file: Path, umask: int, mode: int):
    previous = os.umask(umask)
    try:
        put_new(opens())
    finally:
        os.umask(previous)
    assert {Path(f"{file}{end}").stat().st_mode & 0o777 for end in ("", "-wal", "-shm")} == {mode}


def test_commits_are_flushed_through_the_drives_cache(opens: Open):
    assert opens()._db.driver.execute("pragma fullfsync") == [(1,)]
