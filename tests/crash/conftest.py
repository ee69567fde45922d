"""Fixtures for the crash tests: a harness for each engine, a small disk and a breakable connection."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from tests.crash.harness import Harness, RawDatabase
from tests.crash.proxied_store import ProxiedStore
from tests.store.invariants import check_invariants
from tests.support.commands import migrate
from tests.support.postgres import PostgresServer
from tests.support.proxy import PostgresProxy
from tests.support.sqlite import put_database
from tests.support.waiting import until


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.slow)])
def engine(request: pytest.FixtureRequest) -> str:
    """Run the test once for each database engine."""
    name: str = request.param
    return name


def _sqlite_url(folder: Path) -> str:
    put_database(folder / "jobs.db")
    return f"sqlite:///{folder}/jobs.db"


@pytest.fixture
def harness(engine: str, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Harness]:
    """Provide a harness with a fresh store. On teardown, check that no process is left and that the invariants hold."""
    url = _sqlite_url(tmp_path) if engine == "sqlite" else request.getfixturevalue("migrated_pg_url")
    with _checked_on_exit(Harness(engine, url, tmp_path)) as harness:
        yield harness


@pytest.fixture
def pg_harness(migrated_pg_url: str, tmp_path: Path) -> Iterator[Harness]:
    """Provide a harness on PostgreSQL."""
    with _checked_on_exit(Harness("postgres", migrated_pg_url, tmp_path)) as harness:
        yield harness


@pytest.fixture
def sqlite_harness(tmp_path: Path) -> Iterator[Harness]:
    """Provide a harness on a SQLite file."""
    with _checked_on_exit(Harness("sqlite", _sqlite_url(tmp_path), tmp_path)) as harness:
        yield harness


@pytest.fixture
def own_server_harness(own_pg: PostgresServer, tmp_path: Path) -> Iterator[Harness]:
    """Provide a harness on a dedicated PostgreSQL server, which the test may kill and restart."""
    url = own_pg.url(own_pg.create_database())
    migrate(url)
    with _checked_on_exit(Harness("postgres", url, tmp_path)) as harness:
        yield harness


@contextmanager
def _checked_on_exit(harness: Harness) -> Iterator[Harness]:
    before = {process.pid for process in psutil.Process().children(recursive=True)}
    try:
        yield harness
    finally:
        harness.close()
    until(lambda: not _leftover_pids(before, harness), 15)
    harness.check()


def _leftover_pids(before: set[int], harness: Harness) -> set[int]:
    """Return the PIDs of leftover processes: new descendants, and any process with the test folder in its
    command line.
    """
    ours = [one for one in psutil.Process().children(recursive=True) if one.pid not in before]
    anywhere = [one for one in psutil.process_iter() if _mentions_folder(one, str(harness.folder))]
    return {one.pid for one in {*ours, *anywhere} if _counts_as_leftover(one)}


def _mentions_folder(process: psutil.Process, folder: str) -> bool:
    with suppress(psutil.Error):
        return any(folder in word for word in process.cmdline())
    return False


def _counts_as_leftover(process: psutil.Process) -> bool:
    """Return whether the process counts as a leftover. Database servers, poolers and zombies do not."""
    with suppress(psutil.Error):
        return process.status() != psutil.STATUS_ZOMBIE and process.name() not in ("postgres", "pgbouncer")
    return False


@pytest.fixture
def small_disk() -> Iterator[Path]:
    """Mount a 24 MB file system for this test only."""
    place = Path(tempfile.mkdtemp(prefix="relet-disk-"))
    mount = ["mount", "-t", "tmpfs", "-o", "size=24m,mode=0777", "tmpfs", str(place)]
    done = subprocess.run(mount, capture_output=True, text=True, check=False)
    try:
        if done.returncode:
            pytest.skip(f"no file system can be mounted here: {done.stderr.strip()}")
        yield place
    finally:
        if not done.returncode:
            subprocess.run(["umount", "-l", str(place)], check=True)
        shutil.rmtree(place, ignore_errors=True)


@pytest.fixture
def proxied(migrated_pg_url: str) -> Iterator[ProxiedStore]:
    """Provide a PostgreSQL store behind a proxy that can cut connections. On teardown, check the invariants."""
    with PostgresProxy(migrated_pg_url) as proxy:
        proxied = ProxiedStore(migrated_pg_url, proxy)
        try:
            yield proxied
        finally:
            proxied.close()
    check_invariants(RawDatabase(migrated_pg_url))  # type: ignore[arg-type]  the check only reads rows
