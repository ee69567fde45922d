"""Test the orders example: each order is recorded and sent once despite crashes, and the tally detects errors."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from examples.orders import purchases, tasks
from examples.orders.supplier import StaleToken, Supplier
from examples.orders.tally import tally
from relet.testing import Harness, relet_test
from tests.contrib.programs import Folder

ROOT = Path(__file__).parents[2]


@pytest.fixture
def t(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Harness]:
    monkeypatch.setattr(tasks, "supplier", Supplier(tmp_path / "supplier.db"))
    with relet_test(tasks.app) as harness:
        with tasks.app.transaction() as db:
            purchases.create_table(db)
        yield harness


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["claim", "mid", "before_commit", "after_commit"])
def test_order_is_recorded_and_sent_once_despite_crash(t: Harness, moment: str) -> None:
    placed = tasks.place_orders(1, seconds=0)
    t.crash(tasks.take, at=moment)  # type: ignore[arg-type]  `moment` is one of the accepted literals
    t.run_at_most({tasks.take: 1, tasks.send: 0})
    t.crash(tasks.send, at=moment)  # type: ignore[arg-type]
    t.run_until_idle()
    found = tally(placed)
    assert (found.is_correct, found.recorded, found.sent, found.duplicated) == (True, 1, 1, 0)


def test_order_is_not_duplicated_when_a_frozen_worker_resumes_after_losing_its_lease(t: Harness) -> None:
    placed = tasks.place_orders(1, seconds=0)
    t.zombie(tasks.take)
    t.run_until_idle()
    assert tally(placed).is_correct


def test_example_supplier_refuses_an_order_with_an_outdated_fencing_token(tmp_path: Path) -> None:
    supplier = Supplier(tmp_path / "supplier.db")
    supplier.reserve("key", 1)
    supplier.reserve("key", 2)
    with pytest.raises(StaleToken):
        supplier.order("key", 1, "7", "stick")
    assert (supplier.order("key", 2, "7", "stick"), supplier.order("key", 3, "7", "stick")) == (True, False)
    assert (supplier.parcels(), supplier.refusals()) == (["7"], 1)


def test_final_order_count_detects_duplicated_and_lost_orders(t: Harness) -> None:
    placed = tasks.place_orders(1, seconds=0)
    t.run_until_idle()
    for number in placed:
        tasks.take.enqueue(number, "stick", 0)
    t.run_until_idle(skip_ahead=True)
    found = tally([*placed, "another"])
    assert (found.is_correct, found.duplicated, found.lost) == (False, 3, 1)


@pytest.mark.slow
def test_demo_kills_real_worker_and_loses_no_order(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "examples.orders", "--times", "1"]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=90, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    counts = dict(line.rsplit(maxsplit=1) for line in ran.stdout.splitlines()[1:])
    assert (counts["kill -9"], counts["orders placed"], counts["recorded"], counts["lost"]) == ("1", "5", "5", "0")


@pytest.mark.slow
@pytest.mark.parametrize("is_control", [False, True])
def test_orm_trial_has_duplicates_only_in_its_control(tmp_path: Path, is_control: bool) -> None:
    code = (
        "from examples.orders.orm import tasks; from relet.testing import relet_test\n"
        "tasks.Base.metadata.create_all(tasks.engine)\n"
        "with relet_test(tasks.app) as t, tasks.sessions() as session:\n"
        "    tasks.place_orders(1, 0); t.crash(tasks.take, at='before_commit'); t.run_until_idle()\n"
        "    print(session.query(tasks.Entry).count())"
    )
    folder = Folder(tmp_path, PYTHONPATH=str(ROOT), **({"ORDERS_CONTROL": "1"} if is_control else {}))

    assert folder.python("-c", code).strip() == ("5" if is_control else "3")


@pytest.mark.slow
def test_orm_trial_kills_a_real_worker_and_doubles_no_order(tmp_path: Path) -> None:
    folder = Folder(tmp_path, PYTHONPATH=str(ROOT), RELET_URL=f"sqlite:///{tmp_path}/jobs.db")

    assert folder.python("-m", "examples.orders.orm.trial", "1", str(tmp_path)).split() == ["1", "0", "5", "0", "0"]
