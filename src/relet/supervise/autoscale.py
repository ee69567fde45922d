"""Decide how many worker processes a program needs for its load. This module does no I/O and uses monotonic time.

The supervisor does not read the store, so it asks one of the program's workers to estimate the needed number. It scales
up at once. It scales down only after fewer workers would have been enough for a whole cool-down period, so that the
number does not oscillate. Kubernetes calls this a stabilization window.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from relet.runtime.clock import SECOND
from relet.supervise.program import Program
from relet.work.supervised.protocol import Report, Weigh

ESTIMATE_INTERVAL_US = 5 * SECOND
"""The interval between two requests for an estimate of the needed number of workers."""


class RequestEstimate(NamedTuple):
    """An autoscaling action: ask one worker to estimate how many workers are needed. `slot` is that worker's index."""

    slot: int
    request: Weigh


class ScaleTo(NamedTuple):
    """An autoscaling action: change the program's number of worker processes to `slots`.

    When scaling down, `going` lists the indexes of the workers that should finish their jobs and exit.
    """

    slots: int
    going: tuple[int, ...]


class WorkerEstimate(NamedTuple):
    """A worker's estimate, and the time at which the supervisor received it."""

    at: int
    wanted: int


class Scaler:
    """The autoscaling state of one worker program."""

    def __init__(self) -> None:
        self._request_number = 0
        """The sequence number of the latest request for an estimate."""
        self._awaiting_reply = False
        self._requested_at = -ESTIMATE_INTERVAL_US
        self._estimates: list[WorkerEstimate] = []

    def next(
        self, program: Program, online: Mapping[int, Report], count: int, now: int
    ) -> RequestEstimate | ScaleTo | None:
        """Return the next autoscaling action, or None if there is nothing to do.

        `online` holds the latest status report of each online worker, by its index. `count` is the program's current
        number of workers, online or not.
        """
        answer = next((report.wanted for report in online.values() if report.weighed == self._request_number), None)
        if self._awaiting_reply and answer is not None:
            self._awaiting_reply = False
            wanted = self._stabilize(program, answer, now)
            return ScaleTo(wanted, tuple(idlest(online, count - wanted))) if wanted != count else None
        if not online or now - self._requested_at < ESTIMATE_INTERVAL_US:
            return None
        self._request_number += 1
        self._awaiting_reply = True
        self._requested_at = now
        return RequestEstimate(min(online), Weigh(self._request_number, len(online), program.scaling.within_us))

    def _stabilize(self, program: Program, wanted: int, now: int) -> int:
        """Smooth the estimates of how many workers are needed, and return how many to run.

        `wanted` is the newest estimate. The result is the highest estimate of the last cool-down period, clamped to the
        configured minimum and maximum.
        """
        scaling = program.scaling
        self._estimates = [estimate for estimate in self._estimates if now - estimate.at < scaling.cooldown_us] + [
            WorkerEstimate(now, wanted)
        ]
        return min(max(program.instances, *(estimate.wanted for estimate in self._estimates)), scaling.max_instances)


def idlest(online: Mapping[int, Report], count: int) -> list[int]:
    """Return the indexes of the `count` workers to drain: those with the fewest running jobs, newest first on a tie."""
    return sorted(online, key=lambda slot: (online[slot].busy, -slot))[: max(0, count)]
