"""The benchmark of a job's cost beside an open transaction."""

import pytest

from benchmarks.peers.environment import Environment
from benchmarks.peers.old_snapshot import SYSTEMS, Cost, Load, counting_server, format_table, measure


def test_table_has_the_first_the_middle_and_the_last_window() -> None:
    costs = {"pgqueuer": [Cost(number, 1000 * number, None) for number in range(5)]}

    assert format_table(costs, Load(window=500, windows=4)).splitlines()[2:] == [
        "| PGQueuer | 0 | 0 | 0 |  |",
        "|  | 1,000 | 2 | 2,000 |  |",
        "|  | 2,000 | 4 | 4,000 |  |",
    ]


@pytest.mark.system
def test_small_load_counts_the_producer_and_the_workers_apart() -> None:
    with counting_server() as server:
        costs = list(measure(SYSTEMS["relet"], Environment(), server, Load(window=300, windows=2)))

    assert len(costs) == 3
    assert all(0 < cost.enqueue < cost.workers and cost.check for cost in costs)
