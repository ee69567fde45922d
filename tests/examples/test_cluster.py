"""Test the example that runs an order flow on a three-node cluster."""

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from examples.cluster import verify
from examples.cluster.tasks import create_tables
from relet import App
from tests.support.pages import ROOT


@pytest.mark.system
@pytest.mark.usefixtures("etcd")
def test_every_database_replica_records_each_order_processing_step_exactly_once():
    done = subprocess.run(
        [sys.executable, "-m", "examples.cluster", "--logs"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=900,
        check=False,
    )

    assert done.returncode == 0, done.stdout + done.stderr
    rows = [line.split()[2:7] for line in done.stdout.splitlines() if line.startswith("node ")]
    assert rows == [["60", "60", "60", "0", "0"]] * 3


def test_verification_script_detects_missing_and_repeated_flow_steps(tmp_path: Path):
    with closing(App(f"sqlite:///{tmp_path}/shop.db")) as app:
        create_tables(app)
        with app.transaction() as db:
            db.execute("insert into reservation (number, worker) values (0, 'node1')")
            db.execute("insert into payment (number, worker) values (0, 'node1'), (0, 'node2')")

    assert verify.count_steps(tmp_path / "shop.db", orders=1) == verify.StepCounts(1, 2, 0, missing=1, twice=1, moved=1)
