"""Follow the guide on an interrupted child job with real workers and commands, and count the charges."""

import json
import shlex
from collections import Counter

import pytest

from relet import App
from tests.docs.pages import ROOT, blocks_of
from tests.support.waiting import until
from tests.upgrade.test_side_by_side import deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.slow

CURRENT = ROOT / "src"
ORDERS = 100
PAID, UNPAID = 40, 41
"""The orders whose charges hang after and before they have taken the money."""

SERVICES = f"""
import os
import time
from relet import App, Flow

app = App()

def record(word, order_id):
    with open("ledger", "a") as ledger:
        ledger.write(f"{{word}} {{order_id}}\\n")

def hang_if(condition, order_id):
    if condition and os.path.exists("incident"):
        record("hangs", order_id)
        time.sleep(600)

def take_money(order_id):
    hang_if(order_id == {UNPAID}, order_id)
    record("charged", order_id)
    hang_if(order_id == {PAID}, order_id)
    return f"r-{{order_id}}"

@app.task
def ship(order_id: int, receipt: str) -> None:
    assert receipt == f"r-{{order_id}}"
    record("shipped", order_id)
"""


def block_with(text):
    return next(block.text for block in blocks_of(ROOT / "docs/reference/flows.md") if text in block.text)


def test_operator_continues_interrupted_flows_and_each_order_is_charged_once(deployment):
    def relet(*argv):
        deployment.start(CURRENT, "command", "-m", "relet", *argv).wait(120)
        return (deployment.folder / "command.out").read_text()

    def orders_that(word):
        return Counter(int(line.split()[1]) for line in ledger.read_text().splitlines() if line.startswith(word))

    (deployment.folder / "shop.py").write_text(SERVICES + block_with("at_most_once=True"))
    (ledger := deployment.folder / "ledger").touch()
    (incident := deployment.folder / "incident").touch()
    find, mark_done, run_again, go_on = block_with("--set receipt").splitlines()

    def follow(line, job_id="", receipt=""):
        words = shlex.split(line.replace("r-1042", receipt), comments=True)[2:]
        return relet(*(str(job_id) if word.startswith("01a2") else word for word in words), "--json")

    relet("migrate")
    with App(deployment.url) as app:
        worker = deployment.worker(CURRENT, "first")
        flows = [app.enqueue_by_name("shop.sell", {"order_id": n}) for n in range(ORDERS)]
        until(lambda: len(orders_that("hangs")) == 2)
        worker.kill()
        worker.wait()
        incident.unlink()
        deployment.worker(CURRENT, "second")
        until(lambda: all(flow.state.ended for flow in flows))

        changes = json.loads(relet("dead", "retry", "--since", "1h", "--yes", "--json"))["changes"]
        assert {change["done"] for change in changes} == {False}
        letters = {letter["args"]["order_id"]: letter["id"] for letter in json.loads(follow(find))["dead"]}
        assert {PAID, UNPAID} <= letters.keys()
        for order_id, child_id in letters.items():
            follow(mark_done if orders_that("charged")[order_id] else run_again, child_id, f"r-{order_id}")
            follow(go_on, flows[order_id].id)
        until(lambda: all(flow.state == "succeeded" for flow in flows))

    assert orders_that("charged") == Counter(range(ORDERS))
    assert orders_that("shipped").keys() == set(range(ORDERS))
