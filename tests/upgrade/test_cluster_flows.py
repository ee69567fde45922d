"""An operator extends the waits of flows on a cluster whose worker runs the last release."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from relet import App
from relet.store.cluster.config import NODES
from relet.store.cluster.local import LocalCluster
from tests.store.cluster.helpers import are_equal, eventually
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, sources_of

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("etcd")]

SHOP = """
from relet import App, Flow

app = App()

def order(flow: Flow, event: str) -> object:
    return flow.wait_for(event, timeout="5s")

app.task(name="extended")(order)
app.task(name="control")(order)
"""


def test_old_worker_honours_a_wait_that_was_extended_on_another_node(tmp_path: Path):
    (tmp_path / "shop.py").write_text(SHOP)

    def work() -> None:
        env = os.environ | {"RELET_NODE": "3", "PYTHONPATH": str(sources_of(LAST_RELEASE))}
        command = [sys.executable, "-m", "relet", "worker", "-A", "shop", "--burst"]
        subprocess.run(command, cwd=tmp_path, env=env, check=True, timeout=120)

    with closing(LocalCluster(tmp_path, print)) as nodes:
        for node in NODES:
            nodes.start(node)
        nodes.wait()
        with App(nodes.url(1)) as app:
            calls = [("extended", "early"), ("extended", "late"), ("control", "early")]
            jobs = [app.enqueue_by_name(task, {"event": event}) for task, event in calls]
            eventually(lambda: are_equal(nodes))
            work()
            until(lambda: [job.state for job in jobs] == ["scheduled"] * 3)
            last_timeout = max(app.flows.show(job.id).steps[0].due_at for job in jobs)
            until(lambda: app.clock.now() > last_timeout.timestamp() * 1e6)

            app.emit("early", 1)
            assert app.flows.extend("1h", task="extended") == 2
            eventually(lambda: are_equal(nodes))
            work()
            app.emit("late", 2)
            eventually(lambda: are_equal(nodes))
            work()

            assert [job.result(30) for job in jobs] == [1, 2, None]
        assert are_equal(nodes)
