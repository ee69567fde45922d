"""Flows receive their events while processes of the previous release and of this version share a store."""

import time
from pathlib import Path

import pytest

from relet import App
from tests.support.waiting import until
from tests.upgrade.sources import sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # The earlier release comes from git.

FLOWS = """
import sys
from relet import App, Flow

app = App()

@app.task(name="approval")
def approval(flow: Flow) -> list[str]:
    return [flow.wait_for("before", str), flow.wait_for("after", str)]

@app.task(name="chat")
def chat(flow: Flow, seen: list[str]) -> list[str]:
    for _, text in flow.each("message", str):
        return seen if text == "bye" else flow.again([*seen, text])
"""


def test_flows_receive_events_while_old_and_new_releases_run_side_by_side(
    deployment: MixedDeployment, tmp_path: Path
) -> None:
    old = sources_of("2ea93a75")
    new = Path(__file__).parents[2] / "src"
    (tmp_path / "shop.py").write_text(FLOWS)

    def run(source: Path, code: str) -> str:
        name = f"program-{time.monotonic_ns()}"
        assert deployment.start(source, name, "-c", f"from shop import *; {code}").wait(60) == 0
        return (tmp_path / f"{name}.out").read_text().strip()

    assert deployment.start(old, "setup", "-m", "relet", "migrate").wait(60) == 0
    approval_id = run(old, "app.emit('before', 'too early'); print(approval.enqueue().id); app.emit('before', 'a')")
    assert deployment.start(new, "migrate", "-m", "relet", "migrate").wait(60) == 0
    deployment.worker(new, "new")
    with App(deployment.url) as app:
        chat = app.job(run(old, "print(chat.enqueue([]).id)"))
        until(lambda: chat.state == "scheduled")
        deployment.worker(old, "old")
        run(old, "app.emit('after', 'b'); [app.emit('message', text) for text in [*'uvwxyz', 'bye']]")
        assert (app.job(approval_id).result(60), chat.result(60)) == (["a", "b"], list("uvwxyz"))
    assert "Traceback" not in "".join(log.read_text() for log in deployment.logs)


CURSORS = """
from relet import App, Flow

app = App()

@app.task(name="cart")
def cart(flow: Flow) -> list[str]:
    items = [flow.first({"add": str}, key=n)[1] for n in (0, 1)]
    flow.wait_for("upgraded")
    return [*items, flow.first({"add": str}, key=2)[1]]

@app.task(name="rounds")
def rounds(flow: Flow, seen: str) -> str:
    if len(seen) == 2:
        flow.wait_for("pruned")
    text = flow.wait_for("update", str)
    return seen if text == "." else flow.again(seen + text)
"""


def test_old_release_neither_runs_a_flow_with_new_cursors_nor_deletes_its_events(
    deployment: MixedDeployment, tmp_path: Path
) -> None:
    old = sources_of("dd11c244")
    new = Path(__file__).parents[2] / "src"
    (tmp_path / "shop.py").write_text(CURSORS)

    def run(source: Path, *argv: str) -> None:
        assert deployment.start(source, f"program-{time.monotonic_ns()}", *argv).wait(60) == 0

    burst = ("-m", "relet", "worker", "-A", "shop:app", "--burst")
    run(new, "-m", "relet", "migrate")
    with App(deployment.url) as app:
        cart = app.enqueue_by_name("cart", {})
        for item in ("tea", "milk"):
            app.emit("add", item)
        run(old, *burst)
        rounds = app.enqueue_by_name("rounds", {"seen": ""})
        for text in "abcde.":
            app.emit("update", text)
        app.emit("upgraded")
        run(new, *burst)
        assert cart.result(0) == ["tea", "tea", "milk"]  # The answers that the old worker has saved do not change.
        store = f"from relet.store.open import open_store; store = open_store({deployment.url!r})"
        run(old, "-c", f"{store}; assert store.prune_events(0, 100); from shop import app; app.emit('pruned')")
        run(old, *burst)
        assert rounds.state == "ready"
        run(new, *burst)
        assert rounds.result(0) == "abcde"
