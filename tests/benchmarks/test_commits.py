"""The benchmark of an application's commits on a slow disk."""

import json
import sys
from pathlib import Path

import pytest

from benchmarks.peers import commits
from benchmarks.peers.commits import SIDES, Load, NoSlowDisk, Sample, format_table, measure, slow_server
from benchmarks.peers.environment import Environment
from tests.support.programs import missing_program


def test_table_compares_each_round_with_the_bare_insert_of_that_round() -> None:
    table = format_table(
        {
            "bare": [Sample(600, [5, 5], []), Sample(400, [5, 5], [])],
            "relet": [Sample(300, [9, 9], [20, 20]), Sample(400, [9, 9], [20, 20])],
        }
    )

    assert table.splitlines()[2:] == [
        "| A bare insert | 500 |  |  | 5 / 5 |  |",
        "| Relet | 350 | 0.75 | 0.50 to 1.00 | 9 / 9 | 20 / 20 |",
    ]


def test_benchmark_is_skipped_without_a_compiler(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "argv", ["commits", "--tables", str(tmp_path / "tables.json")])
    monkeypatch.setattr("signal.signal", lambda *_: None)

    assert commits.main() == 0
    assert "were not measured, because" in json.loads((tmp_path / "tables.json").read_text())["commits"]


@pytest.mark.system
def test_small_load_commits_orders_and_runs_their_jobs() -> None:
    load = Load(seconds=1, producers=4, workers=2, rate=100)
    try:
        with slow_server() as server:
            bare, relet = (measure(SIDES[name], Environment(), server, load) for name in ("bare", "relet"))
    except NoSlowDisk as reason:
        missing_program(str(reason))

    assert bare.transaction_ms
    assert relet.transaction_ms
    assert relet.start_ms
