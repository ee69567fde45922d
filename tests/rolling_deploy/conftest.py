"""Fixtures that run several releases of one application on the same store."""

from collections.abc import Callable, Iterator

import pytest

from tests.rolling_deploy.releases import Release
from tests.store.beds import Bed
from tests.work.flows.conftest import bed, flows_postgres  # noqa: F401  fixtures


@pytest.fixture
def release(bed: Bed) -> Iterator[Callable[[], Release]]:  # noqa: F811  the imported fixture
    made: list[Release] = []

    def make() -> Release:
        made.append(Release(bed))
        return made[-1]

    yield make
    for each in made:
        each.close()
