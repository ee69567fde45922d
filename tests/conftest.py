"""What every test may ask for."""

import gc
import os
import sys
from collections.abc import Generator, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import NoReturn

import hypothesis
import pytest

from relet.store.connections import connectivity
from relet.store.postgres.open import migrate_postgres
from relet.store.sqlite.library import LIBRARIES
from tests.support import warm
from tests.support.postgres import Databases, PostgresServer, PostgresUnavailable
from tests.support.postgres_session import OUTSIDE_URL, Session, session_databases
from tests.support.reused import ReusedDatabase
from tests.support.sqlite import put_database
from tests.support.turns import EVERYTHING, resting

# Tests start hundreds of processes, and where nothing compiled is kept each would compile the whole package again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Under xdist, readline has left a size of the screen here, to which commands would cut their tables.
os.environ.pop("COLUMNS", None)

# A loaded machine is no bug: no example has a deadline. CI tries the same examples every time.
hypothesis.settings.register_profile("here", deadline=None)
hypothesis.settings.register_profile("ci", deadline=None, derandomize=True, print_blob=True)
hypothesis.settings.load_profile("ci" if os.environ.get("CI") else "here")

SESSION = pytest.StashKey[Session]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--resting", action="store_true", help="run only the tests whose turn it is not today")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Begin the session that all xdist workers share."""
    if not hasattr(config, "workerinput"):
        config.stash[SESSION] = session = Session()
        config.option.basetemp = config.option.basetemp or session.scratch


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Ten thousand tests stay to the end: the garbage collector looks at them neither now nor at each of its later rounds."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(50_000)
        gc.enable()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out what rests today, or all else."""
    left_out = set() if EVERYTHING else set(resting(items))
    if config.getoption("resting"):
        left_out = set(items) - set(resting(items))
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]


def pytest_runtest_teardown() -> None:
    """A test that drives the parts of a worker by hand has made this thread a worker's, which waits for no server."""
    connectivity._PROMPT.set(False)


def pytest_runtest_logstart() -> None:
    """Forget the stores of earlier tests whose files are gone: each `sqlite3.connect` would look for all of them."""
    for path, file in tuple(LIBRARIES._files.items()):
        if not (file.holders or os.access(path, os.F_OK)):
            del LIBRARIES._files[path]


def pytest_unconfigure(config: pytest.Config) -> None:
    """End what the session started, whoever of its processes did."""
    if SESSION in config.stash:
        config.stash[SESSION].end()


@pytest.fixture(scope="session", autouse=True)
def warm_parent() -> None:
    """Before any test has changed the environment, or counted the children of this process."""
    warm.parent()


def _skip(reason: PostgresUnavailable) -> NoReturn:
    """Skip here; fail in CI, where half of the tests would go missing without a sound."""
    if os.environ.get("CI"):
        raise reason
    pytest.skip(f"no PostgreSQL: {reason}")


@pytest.fixture(scope="session")
def pg() -> Databases:
    """The PostgreSQL of this test session (RELET_TEST_POSTGRES_URL names another); never stop it."""
    try:
        return session_databases()
    except PostgresUnavailable as reason:
        _skip(reason)


@pytest.fixture
def pg_url(pg: Databases) -> Iterator[str]:
    """The URL of a fresh, empty database."""
    name = pg.create_database()
    yield pg.url(name)
    pg.drop_database(name)


@pytest.fixture
def new_migrated_pg_url(pg: Databases) -> Iterator[str]:
    """The URL of a new database with our tables, to which nobody else is connected."""
    name = pg.create_database(pg.template("migrated", migrate_postgres))
    yield pg.url(name)
    pg.drop_database(name)


@pytest.fixture(scope="session")
def reused(pg: Databases) -> Iterator[ReusedDatabase]:
    """The database of this process."""
    made = ReusedDatabase(pg, pg.template("migrated", migrate_postgres))
    yield made
    made.drop()


@pytest.fixture
def migrated_pg_url(request: pytest.FixtureRequest) -> Iterator[str]:
    """The URL of an empty database with our tables."""
    if os.environ.get(OUTSIDE_URL):  # where the tests may make no roles
        yield request.getfixturevalue("new_migrated_pg_url")
        return
    with request.getfixturevalue("reused").lent() as url:
        yield url


@pytest.fixture
def kept_pg_url(migrated_pg_url: str, request: pytest.FixtureRequest) -> Iterator[str]:
    """The same for tests that are not about connections: Relet gets those that it has closed in earlier ones."""
    outside = os.environ.get(OUTSIDE_URL)
    with nullcontext() if outside else request.getfixturevalue("reused").connections.serving(migrated_pg_url):
        yield migrated_pg_url


@pytest.fixture
def own_pg() -> Iterator[PostgresServer]:
    """A PostgreSQL of this test alone, to kill and restart."""
    try:
        server = PostgresServer.launch()
    except PostgresUnavailable as reason:
        _skip(reason)
    with server:
        yield server


@pytest.fixture(params=["sqlite", "postgres"])
def shared_url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """A store of each engine in turn, which several processes can open, with our tables."""
    if request.param == "sqlite":
        put_database(tmp_path / "jobs.db")
        return f"sqlite:///{tmp_path}/jobs.db"
    url: str = request.getfixturevalue("kept_pg_url")
    return url
