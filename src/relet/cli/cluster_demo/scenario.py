"""The sequence of the cluster demo: submit jobs, kill the leader, submit more, restart it, and check the replicas."""

from __future__ import annotations

from argparse import Namespace
from collections import Counter
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import cycle, islice
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event
from uuid import UUID

import msgspec

from relet.cli import cluster_health
from relet.cli.cluster_demo.machines import Machines, three_machines
from relet.cli.exits import CommandError, Exit
from relet.cli.lookup import find_app
from relet.cli.output import PLAIN, Output
from relet.cli.processes.web import require_web_packages
from relet.errors import NotFound
from relet.job.state import State
from relet.records.jobs import JobInfo
from relet.runtime.clock import SECOND, SystemClock
from relet.settings import Settings
from relet.store.cluster.config import NODES
from relet.store.cluster.etcd_process import find_etcd

JOBS = 30
"""The number of jobs that the demo submits before it kills the leader, and again afterwards."""
WORKLOAD = "relet.cli.cluster_demo.workload:app"


class ClusterProof(msgspec.Struct, frozen=True):
    """The cluster demo's final tally of jobs sent, succeeded and lost, checked against all three database replicas."""

    sent: int
    succeeded: int
    """The number of jobs that have succeeded according to every replica."""
    lost: int
    """The number of jobs whose enqueue was confirmed, but that are missing from at least one replica."""
    run_again: int
    run_by: dict[str, int]
    copies_equal: bool

    @property
    def holds(self) -> bool:
        return self.succeeded == self.sent and self.copies_equal

    def lines(self) -> Iterator[str]:
        yield f"sent          {self.sent}"
        yield f"run           {self.succeeded} ({', '.join(f'{jobs} on {name}' for name, jobs in self.run_by.items())})"
        yield f"run again     {self.run_again}"
        yield f"lost          {self.lost}"
        yield f"copies equal  {'yes' if self.copies_equal else 'no'}"
        yield "The leader was killed, and nothing was lost." if self.holds else "The proof does not hold."


def run_cluster_demo(args: Namespace, out: Output) -> int:
    form = _parse_form(args)
    require_web_packages()
    find_etcd()
    app = find_app(Settings.load({"app": args.app})).import_path if args.app else WORKLOAD
    with _folder(args.keep) as folder:
        out.info("== starting three nodes on this machine, each with etcd, a worker and a web server")
        with three_machines(folder, app, lambda node, line: out.info(f"node{node} | {line}")) as machines:
            proof = ClusterScenario(machines, form, out).run()
            out.record({**msgspec.structs.asdict(proof), "holds": proof.holds}, proof.lines)
            out.flush()
            if args.stay:
                _keep_running(machines, out)
    return Exit.OK if proof.holds else Exit.JOB_FAILED


def _parse_form(args: Namespace) -> dict[str, str]:
    fields: list[str] = args.fields
    if fields and not (args.app and all("=" in field for field in fields)):
        example = "Next: relet cluster demo -A tasks task=greet name=Ada"
        raise CommandError(Exit.USAGE, "arguments are NAME=VALUE, and need -A", "Nothing was started.", example)
    return dict(field.split("=", 1) for field in fields)


@contextmanager
def _folder(keep: str | None) -> Generator[Path]:
    if keep is None:
        with TemporaryDirectory(prefix="relet-cluster-") as scratch:
            yield Path(scratch)
        return
    folder = Path(keep).absolute()
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise CommandError(
            Exit.REFUSED, f"{folder} cannot be created: {error.strerror}", "Nothing was started."
        ) from error
    if any(folder.iterdir()):  # Never reuse a folder, because it may hold the only copy of a real cluster's secret key.
        raise CommandError(
            Exit.REFUSED, f"{folder} is not empty", "Nothing was changed.", "Next: --keep with a new folder"
        )
    yield folder


def _keep_running(machines: Machines, out: Output) -> None:
    out.info(f"== running until Ctrl-C; for commands: export RELET_URL='{machines.nodes.url(1)}'")
    for node in NODES:
        out.info(f"node {node}: {machines.dashboard(node)}")
    with suppress(KeyboardInterrupt):
        Event().wait()


class ClusterScenario:
    def __init__(self, machines: Machines, form: Mapping[str, str], out: Output) -> None:
        self._machines = machines
        self._form = form
        self._out = out
        self._sent: dict[UUID, int] = {}
        """For each submitted job, the number of the cluster node that accepted it."""
        self._ended: set[UUID] = set()

    def run(self) -> ClusterProof:
        machines = self._machines
        self._show_health()
        self._submit()
        self._await_finished_jobs(JOBS // 2)
        leader = self._kill_leader()
        self._submit()
        self._out.info(f"== jobs that node {leader} held run again when its lease has lapsed")
        self._await_finished_jobs(2 * JOBS)
        self._out.info(f"== starting node {leader} again: it catches up")
        machines.start(leader)
        self._show_health()
        return self._proof()

    def _kill_leader(self) -> int:
        machines = self._machines
        clock = SystemClock()
        leader = machines.nodes.leader()
        self._out.info(f"== kill -9 for all of node {leader}, the leader")
        killed_at = clock.steady()
        machines.kill(leader)
        self._out.info(f"== node {machines.nodes.leader()} leads, {(clock.steady() - killed_at) / SECOND:.1f} s later")
        self._show_health()
        return leader

    def _show_health(self) -> None:
        for line in cluster_health.lines(self._machines.healthy(), msgspec.structs.replace(self._out, style=PLAIN)):
            self._out.info(line)

    def _submit(self) -> None:
        running = self._machines.running
        self._out.info(f"== {JOBS} jobs by POST /new-job, to nodes {', '.join(map(str, running))} in turn")
        for node in islice(cycle(running), JOBS):
            self._sent[self._machines.submit(node, self._form)] = node

    def _await_finished_jobs(self, count: int) -> None:
        while len(self._ended) < count:
            self._machines.until("the next job to end", self._report_finished_jobs)

    def _report_finished_jobs(self) -> bool:
        """Print the jobs that have finished since the last call, and return whether there were any.

        A missing job counts as finished here. The final checks report it as lost.
        """
        before = len(self._ended)
        for number, (job_id, node) in enumerate(self._sent.items(), 1):
            if job_id in self._ended:
                continue
            job = self._job(self._machines.running[0], job_id)
            if job is None or job.state.ended:
                self._ended.add(job_id)
                self._out.info(f"job {number:2}: sent to node{node}, {_job_outcome(job)}")
        return len(self._ended) > before

    def _job(self, node: int, job_id: UUID) -> JobInfo | None:
        with suppress(NotFound):
            return self._machines.apps[node].job(job_id).info()
        return None

    def _proof(self) -> ClusterProof:
        digests = self._machines.digests()
        replicas = [[self._job(node, job_id) for node in NODES] for job_id in self._sent]
        done = [jobs[0] for jobs in replicas if jobs[0] and all(job and job.state is State.SUCCEEDED for job in jobs)]
        return ClusterProof(
            sent=len(self._sent),
            succeeded=len(done),
            lost=sum(None in jobs for jobs in replicas),
            run_again=sum(job.claims > 1 for job in done),
            run_by=dict(sorted(Counter(job.worker or "" for job in done).items())),
            copies_equal=len(set(digests.values())) == 1,
        )


def _job_outcome(job: JobInfo | None) -> str:
    if job is None:
        return "not found"
    return f"{job.state.value} on {job.worker}{f', at run {job.claims}' if job.claims > 1 else ''}"
