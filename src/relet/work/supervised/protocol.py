"""The messages that a supervised process and its supervisor exchange over an inherited socket.

The socket also detects death: when either side reads end-of-file, the other process has exited, whatever the cause.
"""

from __future__ import annotations

from enum import StrEnum

import msgspec

VARIABLE = "RELET_TETHER"
"""The environment variable that holds the number of the inherited socket descriptor."""


FLOW_CHECK_VARIABLE = "RELET_UP_FLOW_CHECK"
"""The environment variable that tells a worker to check the unfinished flows. Its value is a `FlowCheckMode`."""


class FlowCheckMode(StrEnum):
    STOP = "stop"
    """Check before the start, and exit with status 6 if the old workers should keep running."""
    REPORT = "report"
    """Start at once, and log the problems."""


class Phase(StrEnum):
    """The lifecycle phase of a supervised process."""

    STARTING = "starting"
    READY = "ready"
    """The worker is registered in the store and is claiming jobs, or the server is listening."""
    STANDBY = "standby"
    """The worker is ready, but is the passive member of an active/standby group, and so claims no jobs."""
    DRAINING = "draining"


class Report(msgspec.Struct, tag="report", frozen=True):
    """The status that a process sends to its supervisor at each change, and once a second as a heartbeat."""

    phase: Phase
    session: bytes = b""
    """The id under which the worker is registered in the store, or empty if it is not registered."""
    busy: int = 0
    done: int = 0
    failed: int = 0
    ailments: tuple[str, ...] = ()
    """The reasons why the worker makes no progress, as in `WorkerStatus.ailments`."""
    asked: str = ""
    """The command that an operator sent to this worker through the store: "drain", "stop", or empty if none.

    The supervisor should not restart a process that exits because of such a command.
    """
    queues: tuple[str, ...] = ()
    """The queues that the worker serves. Empty means all queues."""
    version: str = ""
    """The version of Relet in the reporting process."""
    weighed: int = 0
    """The id of the last autoscaling request that this worker has answered. The supervisor numbers its requests."""
    wanted: int = 0
    """The number of workers that this worker recommended in reply to the last autoscaling request."""
    lag_seconds: float = 0
    lease_age_seconds: float | None = None
    """The seconds since the worker last renewed its lease.

    Only workers set this field and `lag_seconds`. See `WorkerStatus`.
    """
    grace_us: int = 0
    """How long the worker waits for its jobs at shutdown. Its code may set more than the supervisor can see."""
    is_checking_flows: bool = False
    """Whether the worker's start waits for the check of unfinished flows, or has been stopped by it."""


class Drain(msgspec.Struct, tag="drain", frozen=True):
    """A message that tells a worker to stop claiming jobs, and to exit when its running jobs have finished.

    The worker waits for them for at most `grace_us`, or indefinitely if that is None.
    """

    grace_us: int | None = None


class StopWorker(msgspec.Struct, tag="stop", frozen=True):
    """The supervisor's command to a worker to requeue its running jobs and exit."""


class Died(msgspec.Struct, tag="died", frozen=True):
    """A message that tells a worker that another worker has died, so that it can recover that worker's jobs at once."""

    session: bytes
    cause: str


class Weigh(msgspec.Struct, tag="weigh", frozen=True):
    """A message in which the autoscaler asks a worker: "How many workers like you are needed?"

    `within_us` is the longest time that a job should wait. `workers` is the current number of workers.
    """

    number: int
    """The sequence number of this autoscaling request. The worker repeats it in its reply (`Report.weighed`)."""
    workers: int
    within_us: int


Order = Drain | StopWorker | Died | Weigh

orders: msgspec.json.Decoder[Order] = msgspec.json.Decoder(Order)
reports: msgspec.json.Decoder[Report] = msgspec.json.Decoder(Report)
"""The JSON decoders for messages read with `relet.work.system.framing.read`. Use `framing.frame` to encode messages."""
