"""Stages for sequences on each engine."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.combinations.sequences import Stage
from tests.store.beds import PostgresBed
from tests.support.postgres import Databases


@pytest.fixture(scope="session")
def postgres_stage(pg: Databases) -> Iterator[Stage]:
    bed = PostgresBed(pg)
    yield Stage(bed)
    bed.drop()


@pytest.fixture
def sqlite_stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path)


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.slow)])
def stage(request: pytest.FixtureRequest) -> Stage:
    return request.getfixturevalue(f"{request.param}_stage")
