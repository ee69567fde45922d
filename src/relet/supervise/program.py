"""The configuration of a supervised program, which may run as several processes. This module does no I/O.

The configuration keys are named as in PM2's ecosystem files, so that such a file can be imported directly.
"""

from __future__ import annotations

import signal
from collections.abc import Mapping
from enum import StrEnum

import msgspec

from relet.runtime.clock import MINUTE, MS, SECOND

EXIT_CONFIG_ERROR = 78
"""The exit status with which a process reports a wrong configuration (EX_CONFIG in sysexits.h)."""
EXIT_UNFINISHED = 75
"""The exit status with which a process reports that it requeued jobs that it could not finish (EX_TEMPFAIL)."""


class ProgramKind(StrEnum):
    """The kind of a program, which determines how the supervisor monitors and replaces its processes."""

    WORKER = "worker"
    """`relet worker`. It reports its status to the supervisor, holds leases on jobs, and reloads without downtime."""
    WEB = "web"
    """`relet web`, which reports its status to the supervisor and listens on one port."""
    OTHER = "other"
    """Any other command. It sends no reports, and counts as online once it is running."""


class Restarts(msgspec.Struct, frozen=True):
    """The policy for restarting a program's processes after they exit."""

    autorestart: bool = True
    """Whether a process is restarted when it exits."""
    min_uptime_us: int = 10 * SECOND
    """A process that exits sooner than this counts as unstable, so its restart is delayed and counts towards
    `max_restarts`.
    """
    max_restarts: int = 10
    """After more exits than this within `restart_window`, the process is marked as errored and not restarted.

    An exit counts if it comes before `min_uptime` or has a non-zero status.
    """
    window_us: int = 60 * SECOND
    """The sliding window in which `max_restarts` counts exits."""
    delay_us: int = 0
    """The wait before each restart."""
    backoff_us: int = 100 * MS
    """The wait before restarting a process that exited before `min_uptime`.

    It grows by 50% each time, up to 15 s, and varies at random by 20%.
    """
    cooldown_us: int = 5 * MINUTE
    """How long until an errored process is tried again; 0 means never."""
    stop_exit_codes: tuple[int, ...] = ()
    """A process that exits with one of these statuses is not restarted."""
    config_error_exit_codes: tuple[int, ...] = (EXIT_CONFIG_ERROR,)
    """The exit statuses that mean that a process's configuration is invalid.

    After such an exit, the supervisor restarts the process only if it has started successfully before.
    """


class Bounds(msgspec.Struct, frozen=True):
    """The limits on a process's memory, job count, lifetime and time without a status report. 0 means no limit."""

    max_memory_bytes: int = 0
    """A memory limit, checked every 5 s.

    After three checks in a row above it, a replacement starts and the process is drained. Above 1.5 times the limit,
    the process is killed after a short wait. Its running jobs then count as crashed, so a job that needs too much
    memory is not retried for ever.
    """
    max_jobs: int = 0
    """Replace a worker after it has run this many jobs."""
    max_lifetime_us: int = 0
    """Replace a process after this time.

    The time varies at random by 10%, so that processes are not all replaced together.
    """
    hang_us: int = 5 * MINUTE
    """A process that has not reported for this long is killed, and its jobs go to other workers. A process is replaced if it
    reports for this long that one call blocks its event loop, or that an internal thread has stalled."""


class Scaling(msgspec.Struct, frozen=True):
    """The autoscaling settings of a worker program. `Program.instances` is the minimum number of workers."""

    max_instances: int = 0
    """Set it above `instances` to scale the number of workers with the load, between the two numbers."""
    within_us: int = 30 * SECOND
    """The goal of scaling: enough workers that ready jobs start within this time."""
    cooldown_us: int = 5 * MINUTE
    """Scale down only after fewer workers would have been enough for this whole period."""


class Program(msgspec.Struct, frozen=True):
    """A supervised program, which runs as one or more instances. Times are in microseconds."""

    name: str
    kind: ProgramKind
    command: tuple[str, ...]
    """The command line, which is executed without a shell."""
    instances: int = 1
    """The number of processes. `"max"` means one for each processor, and -1 one fewer than that."""
    env: Mapping[str, str] = msgspec.field(default_factory=dict[str, str])
    cwd: str = ""
    """The working directory; by default that of the settings file."""
    listens: tuple[str, int] | None = None
    """An address and port that the supervisor keeps open for the program's processes, so that no connection is refused
    during a reload. Programs other than `relet web` inherit the socket as file descriptor 3, with LISTEN_FDS=1, as
    under systemd.
    """
    restarts: Restarts = Restarts()
    bounds: Bounds = Bounds()
    scaling: Scaling = Scaling()
    stop_signal: signal.Signals = signal.SIGTERM
    """The signal that stops a program other than a Relet worker or web server.

    It goes to all processes of the program, except those that a worker has started for its jobs, or that read
    its output.
    """
    kill_timeout_us: int = 30 * SECOND
    """The time from the stop signal to SIGKILL.

    A worker gets its `grace` in addition, also if it is Celery's or runs behind a shell. `relet worker` logs its stack
    traces before it is killed.
    """
    drain_timeout_us: int = 0
    """How long a replaced worker may take to finish its running jobs; 0 means no limit."""
    wait_ready: bool = True
    """Whether a worker or `relet web` counts as online only after it reports that it is ready. Other programs are online when
    they have run for a second. After a reload of a command that runs a worker, such as Celery's, the new process is online
    when its worker has started, or else after `listen_timeout` (at most 30 s if the command has changed)."""
    listen_timeout_us: int = 300 * SECOND
    """How long a process may take to become ready."""
    reload_parallel: int = 1
    """How many processes a reload replaces at a time, after the first new one is ready."""
    treekill: bool = True
    """Whether stopping or killing a process also signals its descendants."""
    cron_restart: str = ""
    """A five-field cron expression for reloading the program, one process at a time. It also starts a program that has
    ended for good (`autorestart = false`)."""
    cron_tz: str = "UTC"
    """The time zone of `cron_restart`, such as "Europe/Oslo"."""
    orphan_timeout_us: int = 3 * SECOND
    """The time for which a process may outlive a killed supervisor.

    Workers and web servers exit earlier on their own.
    """

    @property
    def reports(self) -> bool:
        """Whether the program's processes send status reports to the supervisor."""
        return self.kind is not ProgramKind.OTHER

    @property
    def reports_readiness(self) -> bool:
        """Whether a process counts as online only after it has reported that it is ready."""
        return self.reports and self.wait_ready

    def slot_name(self, number: int) -> str:
        """Return the name of the program's instance `number`, counted from 1. The first has the program's own name."""
        return self.name if number == 1 else f"{self.name}-{number}"
