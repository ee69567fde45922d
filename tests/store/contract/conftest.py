"""Run the store contract tests on every engine, and also on a cluster in which each connection has its own replica."""

import pytest

from tests.store.conftest import CLUSTERS, ENGINES

_BY_WALL_CLOCK = "a cluster has no steady clock, and measures outages by the wall clock"
NOT_IN_A_CLUSTER = {
    "test_clock_jump_causes_no_outage": _BY_WALL_CLOCK,
    "test_clock_jump_does_not_change_outage_duration": _BY_WALL_CLOCK,
    "test_closed_circuit_breakers_add_no_database_queries": "a cluster repeats statements",
}


@pytest.fixture(params=[*ENGINES, *(pytest.param(name, marks=pytest.mark.slow) for name in CLUSTERS)])
def engine(request: pytest.FixtureRequest) -> str:
    name: str = request.param
    if name in CLUSTERS and (reason := NOT_IN_A_CLUSTER.get(request.function.__name__)):
        pytest.skip(reason)
    return name
