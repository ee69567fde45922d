"""A PostgreSQL database in which verbs race."""

from collections.abc import Iterator

import pytest

from tests.store.beds import PostgresBed
from tests.support.postgres import Databases


@pytest.fixture(scope="session")
def race_track(pg: Databases) -> Iterator[PostgresBed]:
    """That of this process, for one test after the other. A deadlock is found at once."""
    made = PostgresBed(pg)
    made.rows(f"alter database {made.name} set deadlock_timeout = '30ms'")
    yield made
    made.drop()


@pytest.fixture
def racing_bed(race_track: PostgresBed) -> Iterator[PostgresBed]:
    """It, empty."""
    race_track.empty()
    yield race_track
    race_track.close()
