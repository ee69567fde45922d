"""The behaviours of simulated jobs, and an executor that runs them in virtual time."""

import json
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from relet.app.tasks.hooks import Around
from relet.app.tasks.options import TaskSpec
from relet.clock import MS, SECOND
from relet.job.outcome import BreakerOpen, Ended, Outcome, Snooze
from relet.job.settlement import Retry
from relet.work.runs.run import Run

if TYPE_CHECKING:
    from tests.simulation.node import Node

TASK, CALL = "t", "stripe"
LAST_SNOOZING_CLAIM = 1
"""The last claim number at which a snoozing job still snoozes."""


def body() -> None:
    """Do nothing. The task only needs a function that a child process could import."""


class PlainCodec:
    """A codec that passes arguments through as text and encodes every result as null."""

    fingerprint = None

    def decode_args(self, text: str) -> tuple[tuple[Any, ...], dict[str, Any]]:
        return (text,), {}

    def encode_result(self, value: Any) -> str:
        return "null"


class SimTask:
    """The only task of the simulation."""

    name = TASK
    fn = staticmethod(body)
    _spec = TaskSpec(retry=Retry(3, backoff="exp", first=0.3, cap=2))
    _codec = PlainCodec()
    _takes_context = False
    is_async = True
    _hooks = Around()

    def _exempt_breakers(self, queue: str, error: BaseException) -> tuple[str, ...]:
        """Exempt no circuit breaker, so that every error counts."""
        return ()


class SimulatedExecutor:
    """A simulated executor. With `solo`, each job has its own process, which can die without killing the worker."""

    def __init__(self, node: "Node", *, solo: bool) -> None:
        self._node = node
        self._solo = solo
        self._waiting: list[Run] | None = None
        """The runs that wait for a blocked event loop, or None if it is not blocked."""

    def block(self, us: int) -> None:
        """Start no run for this long. Halfway through, skip the task and return its runs, as `LoopWatch` does."""
        node = self._node
        if self._waiting is not None:
            return
        self._waiting = waiting = []

        def give_back() -> None:
            while waiting:
                node.checker.note(f"{node.process.name} returns a job from its blocked loop")
                node.runner.end(waiting.pop(), Outcome(Ended.RELEASE, started=False))

        def resume() -> None:
            self._waiting = None
            node.dispatcher.skip_tasks((), lambda: None)
            self._start_now([run for run in waiting if run.key in node.runner.runs])
            waiting.clear()

        node.world.after(us // 2, lambda: node.dispatcher.skip_tasks({TASK}, give_back), node.process)
        node.world.after(us, resume, node.process)

    def start(self, runs: Sequence[Run]) -> None:
        node = self._node
        if self._waiting is not None:
            self._waiting += runs
        elif node.start_delay_us:
            node.world.after(node.start_delay_us, lambda: self._start_now(runs), node.process)
        else:
            self._start_now(runs)

    def _start_now(self, runs: Sequence[Run]) -> None:
        for run in runs:
            outcome = self._node.runner.prepare(run)
            if outcome is not None:
                self._node.runner.conclude(run, outcome)
            else:
                self._begin(run)

    def _begin(self, run: Run) -> None:
        node = self._node
        node.checker.begins(node.process, run.session_id, run.key)
        kind = json.loads(run.args[0])
        run.handle = kind
        node.world.after(kind["us"], lambda: self._end(run, kind["does"]), node.process)

    def _end(self, run: Run, does: str) -> None:
        node = self._node
        if run.key not in node.runner.runs or node.runner.runs[run.key] is not run:
            return
        if does == "kill":
            self._kill(run)
        elif does != "hang":
            node.still_runs(run)
            self._conclude(run, does)

    def _conclude(self, run: Run, does: str) -> None:
        match does:
            case "fail":
                self._raise(run, RuntimeError("broken"))
            case "fail once" if run.claim.counters.attempt == 0:
                self._raise(run, RuntimeError("broken"))
            case "snooze" if run.claim.epoch <= LAST_SNOOZING_CLAIM:
                self._raise(run, Snooze(0.2))
            case "meet" if self._node.checker.circuits.rejects(CALL, self._node.world.now):
                self._raise(run, BreakerOpen(CALL, 0, 3600 * SECOND, ""))
            case _:
                self._node.checker.returned(run.key)
                self._node.runner.conclude(run, run.returned(None))

    def _raise(self, run: Run, error: BaseException) -> None:
        self._node.runner.conclude(run, run.raised(error))

    def _kill(self, run: Run) -> None:
        if self._solo:
            stop = run.stop
            outcome = Outcome(stop.ended if stop else Ended.CRASH, error="killed by signal 9")
            self._node.runner.conclude(run, outcome)
        else:
            self._node.die("poison")

    def interrupt(self, run: Run) -> None:
        if run.handle is not None and not run.handle.get("stubborn"):
            stopped: Callable[[], None] = lambda: self._interrupted(run)  # noqa: E731  named for the type annotation
            self._node.world.after(5 * MS, stopped, self._node.process)

    def _interrupted(self, run: Run) -> None:
        if self._node.runner.runs.get(run.key) is run:
            self._raise(run, KeyboardInterrupt())

    def frames_of(self, run: Run) -> list:
        return []

    def give_up(self, run: Run) -> bool:
        if self._solo:
            self._node.world.after(MS, lambda: self._interrupted(run), self._node.process)
        return self._solo


def kinds(us: int) -> dict[str, dict[str, Any]]:
    """Return the arguments for each kind of job, by name. Most kinds run for `us` microseconds."""
    return {
        "quick": {"does": "return", "us": us},
        "slow": {"does": "return", "us": 6 * SECOND},
        "stubborn": {"does": "return", "us": 5 * SECOND, "stubborn": True},
        "fail once": {"does": "fail once", "us": us},
        "fail": {"does": "fail", "us": us},
        "snooze": {"does": "snooze", "us": us},
        "hang": {"does": "hang", "us": us},
        "poison": {"does": "kill", "us": us},
        "meet": {"does": "meet", "us": us},
    }
