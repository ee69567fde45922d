from collections.abc import Iterator

import pytest

from tests.simulation.fleet import Fleet


@pytest.fixture
def fleet() -> Iterator[Fleet]:
    made = Fleet()
    yield made
    made.bed.close()
