"""Fixtures that provide a store on every engine, with a manual clock, and check the invariants after each test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from relet.store.port.store import Store
from tests.store.beds import SQLITE, Bed, PostgresBed
from tests.store.invariants import check_invariants
from tests.support.postgres import Databases

ENGINES = ("file", pytest.param("stdlib", marks=pytest.mark.slow), "postgres")
"""The engines are a SQLite file through apsw, a file through `sqlite3` (an older SQLite), and PostgreSQL."""
CLUSTERS = ("cluster", "relay")
"""The engines of a simulated cluster, in which enqueues and turns are written directly, or by the relay."""


@pytest.fixture(params=ENGINES)
def engine(request: pytest.FixtureRequest) -> str:
    """Run the test once for each engine, and return the engine's name."""
    name: str = request.param
    return name


@pytest.fixture(scope="session")
def postgres_bed(pg: Databases) -> Iterator[PostgresBed]:
    """Create the PostgreSQL database that all tests of this process share."""
    made = PostgresBed(pg)
    yield made
    made.drop()


@pytest.fixture
def bed(engine: str, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Bed]:
    """Provide an empty database, and check the invariants of its rows when the test ends."""
    made: Bed
    if engine == "postgres":
        made = shared = request.getfixturevalue("postgres_bed")
        shared.empty()
    elif engine in CLUSTERS:
        from tests.store.simulated_cluster import ClusterBed  # The other engines also run with an older apsw.

        made = ClusterBed(seed=request.node.name, relayed=engine == "relay")
    else:
        made = SQLITE[engine](tmp_path)
    try:
        yield made
        check_invariants(made)
    finally:
        made.close()


@pytest.fixture
def store(bed: Bed) -> Store:
    """Open a store connection to the test database."""
    return bed.open()


@pytest.fixture
def other(bed: Bed) -> Store:
    """Open a second store connection to the same database."""
    return bed.open()
