"""The benchmark of features measures the rows that it is asked for."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.pages import ROOT


@pytest.mark.slow
def test_chosen_row_is_measured_with_its_baseline(tmp_path: Path):
    file = tmp_path / "costs.json"
    arguments = ["--engine", "sqlite", "--rows", "enqueue_unique", "--json", str(file)]
    command = [sys.executable, "-m", "benchmarks.features", *arguments]

    printed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout

    costs = json.loads(file.read_text())["cost_us"]["sqlite"]
    assert list(costs) == ["bare_transaction", "enqueue_unique"]
    assert all(cost > 0 for sizes in costs.values() for cost in sizes)
    assert "| with `unique` | 50 |" in printed
