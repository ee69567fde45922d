from collections.abc import Iterator

import pytest

from tests.explorer.explorer import Explorer, open_explorer
from tests.support.postgres import Databases


@pytest.fixture(scope="module")
def explorer(pg: Databases) -> Iterator[Explorer]:
    """Provide an explorer. It lasts only for one module, so that its hooks and connections reach no other tests."""
    with open_explorer(pg) as opened:
        yield opened
