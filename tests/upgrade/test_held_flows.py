"""Follow the changelog's steps for flows, and the way out for a held flow, with real workers, and count the effects."""

import re
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from relet import App
from tests.docs.pages import ROOT
from tests.support.waiting import until
from tests.upgrade.sources import RELEASE_0_9, sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # The earlier release comes from git.

CURRENT = ROOT / "src"
ORDERS = range(4)

SHOP = """
import os
import time

from relet import App, Flow

app = App()

def record(effect, order_id, reference="-"):
    with open("effects", "a") as effects:
        effects.write(f"{effect} {order_id} {reference}\\n")

@app.task
def reserve(order_id: int, reference: str) -> int:
    record("reserve", order_id, reference)
    return order_id

@app.task
def release(order_id: int) -> None:
    record("release", order_id)

@app.task
def mail(order_id: int) -> None:
    record("mail", order_id)

@app.task
def audit(order_id: int) -> None:
    record("audit", order_id)

@app.task
def score(order_id: int) -> int:
    record("score", order_id)
    return 5

@app.task
def capture(order_id: int, reference: str) -> None:
    while os.path.exists("hang"):
        open("hanging", "w").close()
        time.sleep(0.01)
    record("capture", order_id, reference)

@app.task
def order(flow: Flow, order_id: int) -> None:
    reference = flow.idempotency_key
    flow.step(reserve.call(order_id, reference), undo=release)
    mail.enqueue(order_id)
    audit(order_id)
    flow.wait_for(f"approved:{order_id}")
    mail.enqueue(order_id + 100)
    flow.step(capture.call(order_id, reference))
"""


class Shop:
    def __init__(self, deployment: MixedDeployment, app: App) -> None:
        self.deployment = deployment
        self.app = app

    def install(self, code: str) -> None:
        (self.deployment.folder / "shop.py").write_text(code)

    def relet(self, *argv: str, source: Path = CURRENT) -> tuple[int, str]:
        status = self.deployment.start(source, "command", "-B", "-m", "relet", *argv).wait(120)
        return status, (self.deployment.folder / "command.out").read_text()

    def begin_orders(self, source: Path) -> None:
        """Let a worker of this release run each order up to its wait, and stop the worker."""
        assert self.relet("migrate", source=source)[0] == 0
        worker = self.deployment.worker(source, "first")
        program = f"import shop\nfor number in {ORDERS}: shop.order.enqueue(number)"
        assert self.deployment.start(source, "orders", "-B", "-c", program).wait(60) == 0
        until(lambda: self.counts() == once("reserve", "mail", "audit"), 60)
        worker.terminate()
        assert worker.wait(60) == 0

    def approve(self) -> None:
        for order_id in ORDERS:
            self.app.emit(f"approved:{order_id}")

    def states(self) -> set[str]:
        return {job.state for job in self.app.jobs.list()}

    def effects(self) -> list[list[str]]:
        path = self.deployment.folder / "effects"
        return [line.split() for line in path.read_text().split("\n")[:-1]] if path.exists() else []

    def counts(self) -> Counter:
        return Counter((effect, int(order_id)) for effect, order_id, _ in self.effects())


def once(*effects: str) -> Counter:
    return Counter((effect, order_id) for effect in effects for order_id in ORDERS)


ALL_EFFECTS = once("reserve", "mail", "audit", "capture") + Counter(("mail", order_id + 100) for order_id in ORDERS)


def upgraded_as_in_changelog() -> str:
    changelog = (ROOT / "CHANGELOG.md").read_text("utf-8")
    (replacement,) = re.findall(r"`flow\.idempotency_key`: replace it with `(.+?)`", changelog)
    return SHOP.replace("flow.idempotency_key", replacement)


@pytest.fixture
def shop(deployment: MixedDeployment):
    with closing(App(deployment.url)) as app:  # The store has no tables yet.
        yield Shop(deployment, app)


@pytest.mark.smoke
def test_flows_of_0_9_repeat_nothing_and_keep_their_reference(shop: Shop, tmp_path: Path):
    shop.install(SHOP)
    shop.begin_orders(sources_of(RELEASE_0_9))

    assert shop.relet("migrate")[0] == 0
    status, report = shop.relet("flows", "check", "-A", "shop")
    assert (status, "round_id" in report) == (6, True)
    shop.install(upgraded_as_in_changelog())
    assert shop.relet("flows", "check", "-A", "shop")[0] == 0
    assert shop.counts() == once("reserve", "mail", "audit")

    (tmp_path / "hang").touch()
    killed = shop.deployment.worker(CURRENT, "killed")
    shop.approve()
    until((tmp_path / "hanging").exists, 60)
    until(lambda: sum(effect == "mail" for effect, *_ in shop.effects()) == 2 * len(ORDERS), 60)
    until(lambda: {job.state for job in shop.app.jobs.list(task="shop.mail")} == {"succeeded"}, 60)
    killed.kill()
    killed.wait()
    (tmp_path / "hang").unlink()
    shop.deployment.worker(CURRENT, "last")

    until(lambda: shop.states() == {"succeeded"}, 120)
    assert shop.counts() == ALL_EFFECTS
    references = {(order_id, reference) for _, order_id, reference in shop.effects() if reference != "-"}
    assert len(references) == len(ORDERS)


def test_held_flows_go_on_after_an_allowance_and_a_retry(shop: Shop):
    code = upgraded_as_in_changelog()
    shop.install(code)
    shop.begin_orders(CURRENT)

    code = code.replace("    flow.step(reserve", "    flow.step(score.call(order_id))\n    flow.step(reserve")
    shop.install(code)
    assert shop.relet("flows", "check", "-A", "shop")[0] == 6
    worker = shop.deployment.worker(CURRENT, "careless")
    shop.approve()
    until(lambda: len(shop.app.jobs.list(task="shop.order", state="dead")) == len(ORDERS), 60)
    assert shop.counts() == once("reserve", "mail", "audit")
    worker.kill()

    shop.install(code.replace("    flow.step(score", "    flow.allow_change('score')\n    flow.step(score"))
    shop.deployment.worker(CURRENT, "allowing")
    assert shop.relet("dead", "retry", "--task", "shop.order", "--reason", "held", "--yes")[0] == 0
    until(lambda: shop.states() == {"succeeded"}, 60)
    assert shop.counts() == ALL_EFFECTS + once("score")
