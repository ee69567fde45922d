"""The sequence of the demo: submit jobs, kill a worker, pause one, add a poison job, and check the results.

The check verifies that no work was lost and that the results are correct. The jobs in the database are compared with
two independent sources. One is the ledger, a file in which the jobs log their side effects. The other is the results of
the same work done without a queue.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from argparse import Namespace
from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import asdict, dataclass, field
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from relet.cli.demo import workload
from relet.cli.demo.processes import LEASE, DemoSupervisor, Display, FaultInjector
from relet.cli.demo.workload import Effect, Measured, digest, measure_file
from relet.cli.exits import Exit
from relet.cli.output import Output
from relet.cli.target import sqlite_file
from relet.formats.duration import to_us
from relet.job.state import State
from relet.records.slots import SlotInfo
from relet.runtime.clock import SECOND, SystemClock, jitter, pause
from relet.settings import Settings
from relet.store.open import open_store
from relet.store.port.rows import DeadFilter
from relet.store.port.store import Insights, Store
from relet.store.port.values import uuid_of
from relet.store.schema import bring_up_to_date

# ── Checking the results ──


@dataclass(frozen=True)
class Submitted:
    """A job that the demo submitted. `path` is the source file whose lines and tokens the job counts, if any."""

    job_id: bytes
    task: str
    path: str = ""


@dataclass(frozen=True)
class Proof:
    """The counts at the end of the demo, and the checks that they must pass."""

    submitted: int
    done: int
    dead: int
    dead_others: int
    """The number of dead letters, not counting the demo's job that kills its worker on purpose."""
    poison_reason: str
    effects: int
    effects_distinct: int
    effects_repeated: int
    """The number of side effects that happened more than once.

    That occurs when a worker is killed or frozen before it saves a job's result, so that the job runs again. Repeats
    are recognized by the job's idempotency key.
    """
    effects_contradicting: int
    """The number of repeated side effects whose results differ. It must be 0, because the tasks are deterministic."""
    lost: int
    """The number of jobs that are missing from the store, or were cancelled."""
    unfinished: int
    """The number of jobs that were still waiting or running when the demo ran out of time."""
    results_compared: int
    results_different: int
    late_writes_refused: int
    processes_killed: int
    processes_paused: int
    seconds_to_rerun: float | None
    """The seconds from killing a worker until the first of its jobs ran again."""
    drained: bool
    """Whether all workers exited with status 0 after SIGTERM."""

    @property
    def faults(self) -> list[str]:
        """A description of each check that failed. Some checks are left out unless all jobs have finished."""
        checks = [
            (self.lost == 0, f"{self.lost} jobs were lost"),
            (self.dead_others == 0, f"{self.dead_others} jobs other than the poison job are dead"),
            (self.effects_contradicting == 0, f"{self.effects_contradicting} repeated effects differ"),
            (self.results_different == 0, f"{self.results_different} results differ from the direct computation"),
        ]
        final_checks = [
            (
                self.done == self.effects_distinct,
                f"{self.done} jobs done, but {self.effects_distinct} distinct effects",
            ),
            (self.submitted == self.done + self.dead, "submitted is not done plus dead"),
            (self.poison_reason == "poison", f"the poison job ended as {self.poison_reason!r}"),
            (self.results_compared > 0, "no result was compared"),
            (self.late_writes_refused >= 1, "no late write was seen to be refused"),
            (self.seconds_to_rerun is not None, "no job of the killed worker was seen to run again"),
            (self.drained, "a worker did not exit cleanly after SIGTERM"),
        ]
        return [message for holds, message in (checks if self.unfinished else checks + final_checks) if not holds]

    @property
    def holds(self) -> bool:
        """Whether all jobs have finished, and all checks have passed."""
        return not self.unfinished and not self.faults

    def record(self) -> dict[str, Any]:
        """Return the counts and the verdict for JSON output."""
        return {**asdict(self), "holds": self.holds, "faults": self.faults}

    def lines(self) -> list[str]:
        """Format the counts and the verdict as lines of text."""
        rerun = "never" if self.seconds_to_rerun is None else f"{self.seconds_to_rerun:.2f} s"
        rest = f"{self.unfinished:,} unfinished" if self.unfinished else f"{self.lost} lost"
        return [
            f"{self.submitted:,} submitted · {self.done:,} done · {self.dead} dead (the poison) · {rest}",
            f"{self.effects:,} effects in the ledger, {self.effects_distinct:,} distinct",
            f"{self.effects_repeated} effects repeated by a kill or a pause, recognized by their idempotency key",
            f"{self.processes_killed} processes killed · {self.processes_paused} paused past the lease",
            f"{self.late_writes_refused} late writes refused",
            f"{rerun} from `kill -9` to the next run of one of the jobs that the killed worker had",
            f"{self.results_compared:,} results compared with a direct computation, {self.results_different} different",
            *(f"FAILED: {fault}" for fault in self.faults),
            self._verdict(),
        ]

    def _verdict(self) -> str:
        if self.faults:
            return "The proof does not hold."
        if self.unfinished:
            return (
                "The proof is incomplete, because the demo ran out of time. Run it again when the machine is less busy."
            )
        return "The proof holds."


def prove(
    insights: Insights,
    submitted: Sequence[Submitted],
    ledger: Iterable[Effect],
    direct: ExpectedResults,
    fault_stats: Mapping[str, Any],
) -> Proof:
    """Compute the final counts from the store, the ledger and the counts of the injected faults."""
    rows = {job.job_id: insights.job(job.job_id) for job in submitted}
    states = Counter(row.state if row else None for row in rows.values())
    dead = {job_id for job_id, row in rows.items() if row and row.state is State.DEAD}
    poisons = [job.job_id for job in submitted if job.task == "poison"]
    digests_by_key: dict[str, list[str]] = {}
    for effect in ledger:
        digests_by_key.setdefault(effect.key, []).append(effect.digest)
    jobs_by_key = {str(uuid_of(job.job_id)): job for job in submitted}
    distinct = [key for key in digests_by_key if key in jobs_by_key]
    unfinished = {job_id for job_id, row in rows.items() if row and not row.state.ended}
    results = {
        f"{job.path}#{n}": _result(rows[job.job_id])
        for n, job in enumerate(submitted)
        if job.path and job.job_id not in unfinished
    }
    different = direct.compare(results)
    return Proof(
        submitted=len(submitted),
        done=states[State.SUCCEEDED],
        dead=len(dead),
        dead_others=len(dead - set(poisons)),
        poison_reason=_reasons(insights, poisons),
        effects=sum(map(len, digests_by_key.values())),
        effects_distinct=len(distinct),
        effects_repeated=sum(len(digests) - 1 for digests in digests_by_key.values()),
        effects_contradicting=sum(len(set(digests)) > 1 for digests in digests_by_key.values()),
        lost=len(submitted) - states[State.SUCCEEDED] - len(dead) - len(unfinished),
        unfinished=len(unfinished),
        results_compared=len(results),
        results_different=different,
        **fault_stats,
    )


def _result(row: Any) -> str:
    return "" if row is None or row.result is None else row.result


def _reasons(insights: Insights, poisons: Sequence[bytes]) -> str:
    reason_by_id = {d.job_id: d.reason for d in insights.dead(DeadFilter(limit=1000))}
    reasons = {reason_by_id.get(job_id, "not dead") for job_id in poisons}
    return reasons.pop() if len(reasons) == 1 else ", ".join(sorted(reasons))


class ExpectedResults:
    """Computes the expected results without a queue, in low-priority processes that run alongside the workers."""

    def __init__(self, paths: Sequence[str]) -> None:
        self._pool = ProcessPoolExecutor(2, mp_context=get_context("spawn"), initializer=os.nice, initargs=(3,))
        self._digests = self._pool.map(expected_digest, paths, chunksize=32)
        self._paths = paths

    def compare(self, results: Mapping[str, str]) -> int:
        """Wait for the expected results, and return how many of the jobs' results are wrong."""
        expected = dict(zip(self._paths, self._digests, strict=True))
        return sum(expected[path.partition("#")[0]] != _result_digest(text) for path, text in results.items())

    def close(self) -> None:
        self._pool.shutdown(cancel_futures=True)


def expected_digest(path: str) -> str:
    """Compute the demo task's result for one file directly, without a queue, and return a hash of it."""
    return digest(measure_file(Path(path)))


def _result_digest(text: str) -> str:
    return digest(Measured(**json.loads(text))) if text else "no result"


# ── Running the demo ──

FLAKY_JOBS = 5
TIME_LIMIT_US = 180 * SECOND


def run_demo(args: Namespace, out: Output) -> int:
    """Run the whole demo, and return the exit status."""
    # Treat SIGTERM like Ctrl-C, so that all child processes are stopped too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        folder = Path(args.keep or stack.enter_context(TemporaryDirectory(prefix="relet-demo-"))).absolute()
        folder.mkdir(parents=True, exist_ok=True)
        url = _absolute(args.url) if args.url else f"sqlite:///{folder / 'demo.db'}"
        os.environ["RELET_URL"] = url
        # Relet normally migrates a database server only on request, but passing its URL to the demo implies consent.
        bring_up_to_date(url)
        store = stack.enter_context(closing(open_store(url)))
        display = Display(out, live=out.form == "text" and sys.stderr.isatty() and out.style.colour)
        chaos_us = to_us(args.chaos, name="chaos") if args.chaos else 0
        supervisor = DemoSupervisor(url, folder, folder / "ledger.jsonl")
        proof = Scenario(store, supervisor, display, chaos_us).perform()
        display.close(proof.record(), proof.lines())
        if args.stay:
            _keep_running(supervisor, out)
        else:
            out.info("To look around afterwards: relet demo --stay (make demo ARGS=--stay)")
        return Exit.OK if proof.holds else Exit.JOB_FAILED


def _absolute(url: str) -> str:
    """Make the path of a SQLite URL absolute, because the supervisor runs in a different folder."""
    file = sqlite_file(url)
    return url if file is None else url.replace(str(file), str(file.absolute()), 1)


def _keep_running(supervisor: DemoSupervisor, out: Output) -> None:
    """Start the workers and the dashboard again, and keep them running until Ctrl-C."""
    supervisor.start()
    try:
        out.info(f"Running until Ctrl-C. {_monitoring_hint(supervisor)}")
        if supervisor.dashboard and out.stderr.isatty():
            supervisor.open_dashboard()
        signal.pause()
    except KeyboardInterrupt:
        supervisor.shut_down()


def _monitoring_hint(supervisor: DemoSupervisor) -> str:
    if supervisor.dashboard:
        return f"Dashboard: {supervisor.dashboard}"
    url = Settings.load({"url": supervisor.url}).shown_url
    return f"Watch it: relet top --url {url}  (for a dashboard: pip install 'relet[web]')"


@dataclass
class Scenario:
    """One run of the demo."""

    store: Store
    supervisor: DemoSupervisor
    display: Display
    chaos_us: int = 0
    clock: SystemClock = field(default_factory=SystemClock)
    submitted: list[Submitted] = field(default_factory=list[Submitted])

    def __post_init__(self) -> None:
        self.faults = FaultInjector(self.store, self.supervisor, self.display, while_waiting=self._update_display)
        self._deadline = self.clock.steady() + TIME_LIMIT_US + self.chaos_us
        self._rng = jitter()
        self._next_chaos = 0
        self._restarts: dict[str, int] = {}
        """The number of restarts that have been reported for each worker."""

    def perform(self) -> Proof:
        """Submit the jobs, inject the faults, and return the final checks."""
        self.submit()
        self.supervisor.start()
        message = f"`relet up` starts two workers. Their lease is {LEASE}, to keep this short; the default is 90s"
        self.display.report("begin", message)
        self.display.pin("look", _monitoring_hint(self.supervisor), dashboard=self.supervisor.dashboard)
        with closing(ExpectedResults([job.path for job in self.submitted if job.path])) as direct:
            return self._prove(direct)

    def _prove(self, direct: ExpectedResults) -> Proof:
        try:
            self._run_jobs_with_faults()
        finally:
            status = self.supervisor.shut_down()
        self.display.report(
            "drained", f"SIGTERM: all workers have drained and exited, with status {status}", status=status
        )
        self.display.report("compare", "The results are compared with the same work done directly")
        return prove(self.store.insights, self.submitted, self._ledger(), direct, self._fault_stats(status))

    def submit(self) -> None:
        """Enqueue one job for each source file of the standard library, plus some jobs that fail at first."""
        paths = [str(path) for path in workload.sources()]
        calls: list[Any] = [workload.measure.call(path) for path in paths]
        started_at = self.clock.steady()
        jobs = workload.app.enqueue_many(calls)
        took = (self.clock.steady() - started_at) / SECOND
        new = [Submitted(job.id.bytes, "measure", path) for job, path in zip(jobs, paths, strict=True)]
        new += [Submitted(workload.flaky.enqueue(number).id.bytes, "flaky") for number in range(FLAKY_JOBS)]
        self.submitted += new
        self.display.report(
            "submit",
            f"Submitted {len(paths):,} files in one call ({took:.2f} s), and {FLAKY_JOBS} jobs that fail twice",
            files=len(paths),
            flaky=FLAKY_JOBS,
            poison=0,
        )

    def _submit_poison(self) -> None:
        self.submitted.append(Submitted(workload.poison.enqueue().id.bytes, "poison"))
        self.display.report("submit", "Submitted a job that kills its process each time", files=0, flaky=0, poison=1)

    def _run_jobs_with_faults(self) -> None:
        plan = deque([(1 / 3, self.faults.kill), (3 / 5, self.faults.pause)])
        has_poison = False
        while self.clock.steady() < self._deadline:
            ended = self._update_display()
            if plan:
                share, inject = plan[0]
                if ended >= share * len(self.submitted) and inject():
                    plan.popleft()
                elif ended >= len(self.submitted):  # All jobs finished before the fault could be injected, so add more.
                    self.submit()
            elif self.clock.steady() - self.display.began <= self.chaos_us:
                self._chaos(ended)
            elif not has_poison:
                # The poison comes last, or it could kill a resumed worker before that has counted its refused writes.
                self._submit_poison()
                has_poison = True
            elif ended >= len(self.submitted):
                return
            pause(100_000)
        self.display.report("late", "The demo has run out of time")

    def _report_restarts(self) -> None:
        """Report each worker that the supervisor has restarted since the last call."""
        for slot in self.supervisor.workers():
            name = slot.name
            restarts = slot.restarts
            if restarts > self._restarts.get(name, 0):
                # The supervisor reports the cause only until the new process is ready.
                cause = f": {slot.trouble}" if slot.trouble else ""
                message = f"The supervisor restarts worker {name}{cause}"
                self.display.report("restart", message, worker=name, restarts=restarts)
            self._restarts[name] = restarts

    def _update_display(self) -> int:
        """Update the display, and return the number of finished jobs."""
        self._report_restarts()
        counts = self.store.insights.counts()
        for kill in self.faults.kills[:1]:
            if kill.rerun is None and kill.find_rerun(self._ledger()) and kill.rerun:
                by = next((slot.name for slot in self.supervisor.workers() if slot.pid == kill.rerun.pid), "?")
                message = f"One of its jobs runs again on worker {by}, {kill.seconds:.2f} s after the kill"
                self.display.report("rerun", message, worker=by, seconds=kill.seconds)
        ended = counts.get(State.SUCCEEDED, 0) + counts.get(State.DEAD, 0)
        shown = {
            state.value: counts.get(state, 0) for state in (State.RUNNING, State.READY, State.SCHEDULED, State.DEAD)
        }
        self.display.progress(ended, len(self.submitted), self._workers(), **shown)
        return ended

    def _workers(self) -> dict[str, str]:
        now = self.store.now()
        bars: dict[int | None, str] = {
            s.pid: _lease_bar(s.renewed_at + s.lease_us - now, s.lease_us) for s in self.store.insights.sessions()
        }
        return {
            slot.name: f"{self._state(slot)} {bars.get(slot.pid, '')}".rstrip() for slot in self.supervisor.workers()
        }

    def _state(self, slot: SlotInfo) -> str:
        return "paused" if slot.pid in self.supervisor.paused else slot.state

    def _chaos(self, ended: int) -> None:
        """Keep the workers busy, and kill or pause one at random intervals."""
        now = self.clock.steady()
        if ended > len(self.submitted) - 300:
            self.submit()
        if now >= self._next_chaos:
            self._next_chaos = now + self._rng.randint(SECOND, 4 * SECOND)
            self._rng.choice((self.faults.kill, self.faults.pause))()

    def _ledger(self) -> list[Any]:
        return list(workload.read_effects(self.supervisor.ledger))

    def _fault_stats(self, status: int) -> dict[str, Any]:
        ledger = self._ledger()
        for kill in self.faults.kills:
            kill.find_rerun(ledger)
        return {
            "late_writes_refused": self.faults.refused,
            "processes_killed": sum(self._restarts.values()),
            "processes_paused": self.faults.pauses,
            "seconds_to_rerun": self.faults.kills[0].seconds if self.faults.kills else None,
            "drained": status == 0,
        }


def _lease_bar(left_us: int, lease_us: int) -> str:
    """Draw a bar that shows the remaining part of a lease."""
    full = max(0, min(8, 8 * left_us // max(lease_us, 1)))
    return "▓" * full + "░" * (8 - full)
