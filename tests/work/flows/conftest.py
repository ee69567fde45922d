"""Fixtures that provide the public test harness on SQLite and PostgreSQL."""

from collections.abc import Iterator

import pytest

from relet import App
from relet.clock import Ids, ManualClock
from relet.testing import Harness
from tests.store.beds import Bed, PostgresBed, SqliteBed, memory_bed
from tests.support.postgres import Databases
from tests.support.sqlite import BEGINNING


class BedClock(ManualClock):
    """A manual clock that also advances the clock of the database."""

    def __init__(self, bed: Bed) -> None:
        super().__init__(BEGINNING)
        self._bed = bed

    def advance(self, us: int) -> None:
        super().advance(us)
        self._bed.advance(us)


class BedHarness(Harness):
    def __init__(self, app: App, bed: Bed) -> None:
        self._bed = bed
        super().__init__(app)

    def _new_store(self) -> str:
        self.clock = self._bed.clock if isinstance(self._bed, SqliteBed) else BedClock(self._bed)
        self._ids = Ids(self.clock)
        return self._bed.url


@pytest.fixture(scope="session")
def flows_postgres(pg: Databases) -> Iterator[PostgresBed]:
    made = PostgresBed(pg)
    yield made
    made.drop()


@pytest.fixture(params=["sqlite", "postgres"])
def bed(request: pytest.FixtureRequest) -> Iterator[Bed]:
    made = memory_bed() if request.param == "sqlite" else request.getfixturevalue("flows_postgres")
    if isinstance(made, PostgresBed):
        made.empty()
    made.rows("drop table if exists sale")
    made.rows("create table sale (n integer)")
    yield made
    made.close()


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


@pytest.fixture
def t(app: App, bed: Bed) -> Iterator[Harness]:
    with BedHarness(app, bed) as harness:
        yield harness


one_engine = pytest.mark.parametrize("bed", ["sqlite"], indirect=True)
"""Run a test on SQLite only, because its result does not depend on the store."""

postgres_in_ci = pytest.mark.parametrize(
    "bed", ["sqlite", pytest.param("postgres", marks=pytest.mark.slow)], indirect=True
)
"""Mark the PostgreSQL variant as slow, for tests that need many transactions."""
