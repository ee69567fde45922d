"""Flows are skipped, retried from a step and given a version while workers of earlier releases share the store."""

from pathlib import Path

import pytest

from relet import App
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # The earlier release comes from git.

FLOWS = """
import relet
from relet import App, Flow

app = App()

@app.task(name="export", retry=1)
def export(flow: Flow) -> str:
    flow.sleep("30d")
    key = flow.step(lambda: relet.current().idempotency_key, name="link")
    assert flow.wait_for("checked", str) == "good"
    return key

@app.task(name="ping")
def ping() -> None: ...
"""


def test_operator_actions_on_a_flow_are_safe_while_an_old_worker_is_running(
    deployment: MixedDeployment, tmp_path: Path
):
    """The old worker honours a skipped wait, and leaves a flow retried from a step to new workers."""
    old = sources_of("2ea93a75")
    new = Path(__file__).parents[2] / "src"
    (tmp_path / "shop.py").write_text(FLOWS)
    assert deployment.start(new, "migrate", "-m", "relet", "migrate").wait(60) == 0
    deployment.worker(old, "old")
    with App(deployment.url) as app:
        job = app.enqueue_by_name("export", {})
        until(lambda: job.state == "scheduled")
        app.emit("checked", "bad")
        app.flows.skip(job.id, "sleep")
        until(lambda: job.state == "dead")
        old_key = app.flows.show(job.id).steps[1].result

        app.dead.retry_from(job.id, "link")
        app.enqueue_by_name("ping", {}).result(60)
        assert job.state == "ready"
        deployment.worker(new, "new")
        until(lambda: job.state == "scheduled")
        assert deployment.start(old, "emit", "-c", "from shop import app; app.emit('checked', 'good')").wait(60) == 0
        assert job.result(60) != old_key


@pytest.mark.smoke
def test_earlier_release_leaves_a_versioned_flow_alone(deployment: MixedDeployment, tmp_path: Path):
    new = Path(__file__).parents[2] / "src"
    (tmp_path / "shop.py").write_text(FLOWS.replace("retry=1", "version=2"))
    assert deployment.start(new, "migrate", "-m", "relet", "migrate").wait(60) == 0
    with App(deployment.url) as app:
        job = app.enqueue_by_name("export", {})
        assert deployment.start(new, "new", "-m", "relet", "worker", "-A", "shop", "--burst").wait(60) == 0
        (tmp_path / "shop.py").write_text(FLOWS)
        deployment.worker(sources_of("c275b2a6"), "old")
        app.flows.skip(job.id, "sleep")
        until(lambda: job.state == "ready")
        app.enqueue_by_name("ping", {}).result(60)
        assert (job.state, [step.name for step in app.flows.show(job.id).steps]) == ("ready", ["sleep"])


RACING_FLOW = """
import time
from pathlib import Path
from relet import App, Flow

app = App()

@app.task(name="charge")
def charge() -> None: ...

@app.task(name="refund")
def refund(_: None) -> None:
    Path("refunded").touch()

@app.task(name="racing")
def racing(flow: Flow, has_charged: bool) -> None:
    if has_charged:
        flow.step(charge.call(), undo=refund)
    Path("running").touch()
    while not Path("cancelled").exists():
        time.sleep(0.01)
    flow.run(charge.call(), undo=refund)
"""


@pytest.mark.parametrize("has_charged", [False, True])
def test_old_worker_undoes_no_running_flow_that_keeps_its_steps(
    deployment: MixedDeployment, tmp_path: Path, has_charged: bool
):
    (tmp_path / "shop.py").write_text(RACING_FLOW)
    assert deployment.start(Path(__file__).parents[2] / "src", "migrate", "-m", "relet", "migrate").wait(60) == 0
    deployment.worker(sources_of(LAST_RELEASE), "old")
    with App(deployment.url) as app:
        job = app.enqueue_by_name("racing", {"has_charged": has_charged})
        until((tmp_path / "running").exists)
        assert app.jobs.cancel(job, keep_steps=True) == 1
        (tmp_path / "cancelled").touch()

        until(lambda: all(each.state.ended for each in app.jobs.list()))
        assert job.state == "cancelled"
        assert (app.jobs.list(task="racing.undo"), (tmp_path / "refunded").exists()) == ([], False)
