"""Fixtures that provide an app on each database engine."""

from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import pytest

from relet import App
from tests.support.sqlite import put_database
from tests.support.time_limits import generous_time_limits

__all__ = ["generous_time_limits"]

ENGINES = ("file", *(pytest.param(name, marks=pytest.mark.slow) for name in ("memory", "stdlib", "postgres")))


@pytest.fixture(params=ENGINES)
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Return a store URL, parametrized over the database engines."""
    if request.param == "memory":
        return f"sqlite:///:memory:?name={uuid4().hex}"
    if request.param == "postgres":
        found: str = request.getfixturevalue("kept_pg_url")
        return found
    put_database(tmp_path / "jobs.db")
    scheme = "sqlite+stdlib" if request.param == "stdlib" else "sqlite"
    return f"{scheme}:///{tmp_path}/jobs.db"


@pytest.fixture
def app(url: str) -> Iterator[App]:
    """Yield an app that uses the store at `url`."""
    with App(url) as made:
        yield made
