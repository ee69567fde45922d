"""Rehearse the manual's upgrade of a cluster from the last release, and the way back, while all nodes do work."""

import os
import subprocess
import sys
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from relet.store.cluster.config import NODES
from relet.store.cluster.local import LocalCluster
from relet.store.cluster.maintenance import migrate
from tests.store.cluster.helpers import are_equal, eventually, health_when, rows
from tests.support.pages import ROOT
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, sources_of

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("etcd")]

SHOP = """
import os, select, sys, uuid
from relet import App

app = App()

def note(ledger, text):
    with open(ledger, "a") as file:
        file.write(text + "\\n")

@app.task(name="ship")
def ship(order: str) -> None:
    note("shipped", order)

if __name__ == "__main__":
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        order = os.environ["RELET_NODE"] + "-" + uuid.uuid4().hex
        try:
            ship.enqueue(order)
        except Exception as error:
            note("refused", repr(error))
        else:
            note("accepted", order)
"""


class Machines:
    """Three nodes, each with a producer and a worker. A release is given as the path of its source."""

    def __init__(self, nodes: LocalCluster, folder: Path) -> None:
        self._nodes = nodes
        self._folder = folder
        self._programs: dict[int, list[subprocess.Popen[bytes]]] = {}
        (folder / "shop.py").write_text(SHOP)

    def lines(self, ledger: str) -> list[str]:
        file = self._folder / ledger
        return file.read_text().splitlines() if file.exists() else []

    def start_programs(self, node: int, release: Path) -> None:
        env = os.environ | {"RELET_NODE": str(node), "PYTHONPATH": str(release)}
        env.pop("PYTHONDONTWRITEBYTECODE", None)
        self._programs[node] = [
            subprocess.Popen([sys.executable, *words], cwd=self._folder, env=env, stdin=subprocess.PIPE)
            for words in (["shop.py"], ["-m", "relet", "worker", "-A", "shop", "--log-level", "warning"])
        ]

    def stop_programs(self, node: int) -> None:
        producer, worker = self._programs.pop(node)
        with producer, worker:
            worker.terminate()

    def deploy(self, node: int, release: Path, *, with_node: bool = True) -> None:
        health_when(self._nodes, lambda health: health.may_fail)
        self.stop_programs(node)
        if with_node:
            self._nodes.stop(node)
            self._nodes.start(node, ["env", "-u", "PYTHONDONTWRITEBYTECODE", f"PYTHONPATH={release}"])
            self._nodes.wait()
        self.start_programs(node, release)
        self.await_orders()

    def await_orders(self, count: int = 30) -> None:
        before = len(self.lines("accepted"))

        def fewest() -> int:
            by_node = Counter(order[0] for order in self.lines("accepted")[before:])
            return min(by_node[str(node)] for node in NODES)

        until(lambda: fewest() >= count, 120, 0.2)

    def close(self) -> None:
        for programs in self._programs.values():
            for program in programs:
                with program:
                    program.kill()


def test_rolling_upgrade_and_rollback_refuse_no_enqueue_and_run_each_job_once(tmp_path: Path):
    old, new = sources_of(LAST_RELEASE), ROOT / "src"
    with closing(LocalCluster(tmp_path, print)) as nodes, closing(Machines(nodes, tmp_path)) as machines:
        for node in NODES:
            nodes.start(node, ["env", "-u", "PYTHONDONTWRITEBYTECODE", f"PYTHONPATH={old}"])
        nodes.wait()
        for node in NODES:
            machines.start_programs(node, old)
        machines.await_orders()

        eventually(lambda: [migrate(nodes.cluster)])
        machines.deploy(1, new, with_node=False)  # A node that is a service of its own outlasts a deploy.
        for node in NODES:
            machines.deploy(node, new)
        for node in NODES:
            eventually(lambda node=node: (state := nodes.folder(node).state()).relay and state.contended_at)
        machines.await_orders(100)

        leader = nodes.leader()
        machines.deploy(leader, old, with_node=False)
        machines.deploy(leader, old)
        machines.deploy(leader, new, with_node=False)  # These programs find the new node's last state in its folder.
        for node in sorted(NODES, key=lambda node: node == leader):
            machines.deploy(node, old)

        accepted = Counter(machines.lines("accepted"))
        until(lambda: accepted.keys() <= set(machines.lines("shipped")), 120, 0.2)
        for node in NODES:
            machines.stop_programs(node)
        assert machines.lines("refused") == []
        assert max(Counter(machines.lines("shipped")).values()) == 1
        assert are_equal(nodes)
        assert rows(nodes.folder(1).replica, "select count(*) from relet_job") == [len(machines.lines("accepted"))]
