"""The disk of a real node fills while its worker runs jobs.

A limit on the size of files stands in for the full disk. Like a real one, it stops the writes to the node's replica,
while etcd goes on in the space that it has reserved.
"""

import json
import resource
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from relet.clock import SECOND
from relet.job.state import State
from relet.store.cluster.local import LocalCluster
from relet.store.cluster.relay_client import CONTENTION_US
from tests.crash import tasks
from tests.crash.harness import ROOT, Harness
from tests.support.waiting import until

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(sys.platform != "linux", reason="limits of another process can be set only on Linux"),
]


def limit_files(size: int, *pids: int) -> None:
    for pid in pids:
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))


def test_job_does_not_begin_again_if_its_result_misses_the_nodes_own_replica(nodes: LocalCluster, tmp_path: Path):
    with closing(Harness("cluster", nodes.url(2), tmp_path)) as harness, ExitStack() as stack:
        tasks.work.enqueue(str(tmp_path / "other"), 600)  # This job keeps the worker busy.
        job = tasks.slow_thread_once.enqueue(harness.marks_path)
        command = [sys.executable, "-m", "tests.crash.serve", json.dumps(harness.settings(url=nodes.url(1)))]
        worker = stack.enter_context(subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True))
        stack.callback(worker.kill)
        until(lambda: harness.marks("began"))
        time.sleep(CONTENTION_US / SECOND)  # The worker then writes its result itself, and not through the relay.

        on_node_1 = worker.pid, nodes.running[1].process.pid
        limit_files(4096, *on_node_1)
        Path(f"{harness.marks_path}.go").touch()
        assert any(json.loads(line)["event"] == "store.full" for line in worker.stdout)
        time.sleep(4)  # A busy worker compares its jobs with the replica's every second.
        limit_files(resource.RLIM_INFINITY, *on_node_1)

        assert harness.ended(job).state is State.SUCCEEDED
        assert harness.ended(tasks.add.enqueue(1, 2)).state is State.SUCCEEDED
        assert len(harness.marks("began")) == 1
