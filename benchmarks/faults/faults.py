"""The faults. Each strikes the first worker or the broker while the long tasks run."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from functools import partial

from benchmarks.faults.brokers import stop_for
from benchmarks.faults.trial import OBSERVE_SECONDS, Fault, Trial, signal_group


def _kill(trial: Trial) -> None:
    signal_group(trial.workers["first"], signal.SIGKILL)


def _kill_children(trial: Trial) -> None:
    for entry in trial.entries("began", "long"):
        os.kill(entry.pid, signal.SIGKILL)


def _deploy(grace_seconds: float, trial: Trial) -> None:
    trial.workers["first"].terminate()
    try:
        trial.workers["first"].wait(grace_seconds)
    except subprocess.TimeoutExpired:
        _kill(trial)


def _freeze(seconds: float, trial: Trial) -> None:
    signal_group(trial.workers["first"], signal.SIGSTOP)
    time.sleep(seconds)
    signal_group(trial.workers["first"], signal.SIGCONT)


def _await_long_tasks(trial: Trial) -> None:
    trial.await_entries("finished", "long", 2)


def _long(*seconds: float) -> tuple[tuple[str, float], ...]:
    return tuple(("long", each) for each in seconds)


def _outage(seconds: int, tasks: tuple[tuple[str, float], ...]) -> Fault:
    def apply(trial: Trial) -> None:
        stop_for(trial.broker.server, seconds)

    return Fault(f"The server is down for {seconds} s", apply, tasks, stops_broker=True, restarts_workers=True)


FAULTS = {
    "kill": Fault("`kill -9` of a worker, beside another on its host", _kill, _long(10, 10)),
    "kill-host": Fault("`kill -9` of a worker that is alone on its host", _kill, _long(10, 10), shares_host=False),
    "kill-children": Fault("`kill -9` of two child processes", _kill_children, _long(10, 10)),
    "deploy": Fault("A deploy with SIGTERM", partial(_deploy, 120), _long(5, 10)),
    "deploy-kill": Fault("A deploy that ends in `kill -9`", partial(_deploy, 12), _long(5, 25)),
    "restart": _outage(5, _long(3, 20)),
    "outage": _outage(120, _long(20, 100)),
    "gil": Fault(
        "A task holds the GIL for 110 s in the threads pool", _await_long_tasks, (("long", 20), ("gil", 110)), "threads"
    ),
    "killer": Fault(
        "For three minutes, a task kills every worker that runs it",
        lambda _: time.sleep(180 - OBSERVE_SECONDS),
        (("long", 15), ("killer", 0)),
        restarts_workers=True,
    ),
    "freeze": Fault("A worker is frozen for 110 s", partial(_freeze, 110), _long(20, 125), shares_host=False),
}
