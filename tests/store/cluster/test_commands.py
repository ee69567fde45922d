"""Follow the cluster guide as a user would. Three project folders simulate three machines."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path

import pytest

from relet.formats.moment import from_at
from relet.runtime.clock import SystemClock
from relet.store.cluster.config import NODES, read
from relet.store.cluster.local import free_addresses
from tests.support.up import Up, alive
from tests.support.waiting import until

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("etcd")]

TASKS = """
import os, relet
app = relet.App()

@app.task(name="book")
def book(ctx: relet.Context, number: int) -> str:
    with ctx.transaction() as db:
        db.execute("create table if not exists booked (number integer primary key)")
        db.execute("replace into booked values (?)", (number,))
    return f"{number} on node {os.environ['RELET_NODE']}"
"""


class Machine:
    def __init__(self, root: Path, node: int) -> None:
        self.folder = root / f"shop{node}"
        self.folder.mkdir()
        (self.folder / "tasks.py").write_text(TASKS)
        self.file = self.folder / "cluster.toml"
        self.env = {"RELET_NODE": str(node), "RELET_ETCD": os.environ.get("RELET_ETCD", "")}

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        command, env = [sys.executable, "-m", "relet", *words], os.environ | self.env
        done = subprocess.run(
            command, cwd=self.folder, env=env, capture_output=True, text=True, check=False, timeout=110
        )
        print("$ relet", *words, f"\n{done.stderr}{done.stdout}")
        return done

    def relet(self, *words: str) -> str:
        """Retry a `relet` command until it succeeds, and return its output."""
        return until(lambda: done if (done := self.run(*words)).returncode == 0 else None, 100, 3).stdout

    def up(self, *, works: bool = False) -> Up:
        return Up(self.folder, {"main": {} if works else {"command": "sleep 600"}}, tasks=TASKS, **self.env)


def test_a_user_can_turn_a_database_into_a_cluster_replace_a_node_and_restore_a_backup(tmp_path: Path):
    one, two, three = (Machine(tmp_path, node) for node in NODES)
    addresses, key = free_addresses(), one.relet("keys", "new").strip()
    for machine in (one, two, three):
        machine.env["RELET_KEYS"] = key
    early = json.loads(one.relet("enqueue", "book", "number=1", "--json"))["id"]
    one.relet("cluster", "init", "--from", "relet.db", *addresses)
    assert one.file.stat().st_mode & 0o777 == 0o600
    shutil.copy(one.file, two.file)
    shutil.copy(one.file, three.file)

    with ExitStack() as stack:
        ups = [stack.enter_context(machine.up(works=machine is two)) for machine in (one, two, three)]
        assert "3 of 3 replicas are equal" in three.relet("cluster", "compare")
        assert "2 on node 2" in three.relet("enqueue", "book", "number=2", "--wait")
        assert json.loads(one.relet("migrate", "--json"))["usable"]
        saved = json.loads(two.relet("backup", str(tmp_path), "--json"))["file"]
        assert b"2 on node 2" not in Path(saved).read_bytes(), "it is encrypted"
        assert "still runs" in two.run("cluster", "init", "--from", saved, *addresses).stderr

        etcd = int(read(three.file).folder(3).etcd_pid.read_text())
        healthy_at = SystemClock().now()
        folders = [read(one.file).folder(1), read(three.file).folder(3)]
        until(lambda: all(min(folder.healthy_times()) > healthy_at for folder in folders), 100, 0.2)
        assert (ups[2].end(), alive([etcd])) == (0, set())
        stopped_at = SystemClock().now()
        assert "node 3 is not running" in three.run("doctor").stdout
        for machine, kind in ((one, "cluster_degraded"), (three, "node_unavailable")):
            problems = json.loads(machine.relet("status", "--json"))["problems"]
            (since,) = (datetime.fromisoformat(problem["since"]) for problem in problems if problem["kind"] == kind)
            assert from_at(healthy_at) < since < from_at(stopped_at)
        shutil.rmtree(three.folder / "relet-cluster")
        one.relet("cluster", "replace", "3", free_addresses()[2])
        shutil.copy(one.file, three.file)
        stack.enter_context(three.up())
        three.relet("cluster", "compare")
        assert "workers start when node 2 has connected" in ups[1].said

    two.relet("cluster", "init", "--from", saved, *addresses)
    shutil.copy(two.file, one.file)
    with one.up(), two.up():
        assert "1 on node 2" in one.relet("jobs", "show", early)
        one.relet("enqueue", "book", "number=3")
