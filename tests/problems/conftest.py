"""Provide a shop on both engines, under a manual clock."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.cli.conftest import cli
from tests.problems.incidents import Shop
from tests.store.beds import Bed
from tests.store.conftest import bed, postgres_bed
from tests.support.time_limits import generous_time_limits

__all__ = ["bed", "cli", "generous_time_limits", "postgres_bed"]


@pytest.fixture(params=["file", pytest.param("postgres", marks=pytest.mark.slow)])
def engine(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def shop(bed: Bed) -> Iterator[Shop]:
    with closing(Shop(bed)) as made:
        yield made
