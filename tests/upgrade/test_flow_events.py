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
    old = sources_of("2ea93a75", tmp_path) or pytest.skip("this clone has no history down to that release")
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
