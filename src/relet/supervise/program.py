"""What the supervisor runs: one record a program, however many processes it has. Pure.

The keys under which people write these values are those of PM2's ecosystem files, so that such a file can be read as it is.
"""

from __future__ import annotations

import signal
from collections.abc import Mapping
from enum import StrEnum

import msgspec

from relet.clock import MINUTE, MS, SECOND

CONFIGURATION = 78
"""The exit status that says: my configuration is wrong (EX_CONFIG of sysexits.h)."""
UNFINISHED = 75
"""The one that says: not everything could finish; it was given back (EX_TEMPFAIL)."""


class ProgramKind(StrEnum):
    """What a program is to the supervisor."""

    WORKER = "worker"
    """`relet worker`: it reports over the supervisor's socket, holds leases, and can be relieved without a gap."""
    WEB = "web"
    """`relet web`: it reports over the supervisor's socket, and has one port."""
    OTHER = "other"
    """Any command: it is up when it runs."""


class Restarts(msgspec.Struct, frozen=True):
    """When a process that has ended is started again."""

    autorestart: bool = True
    """Start it again when it has ended."""
    min_uptime_us: int = 10 * SECOND
    """A shorter run is unstable."""
    most: int = 10
    """More ends than this within the window, and it is given up: errored. Unstable runs count, and stable ones that did not end
    with status 0."""
    window_us: int = 60 * SECOND
    """Sliding: ends that are older do not count any more."""
    delay_us: int = 0
    """Pause before each restart."""
    backoff_us: int = 100 * MS
    """Longer pause after an unstable run: grows by half each time, up to 15 s, and varies by a fifth."""
    cooldown_us: int = 5 * MINUTE
    """When it is errored: how long until it is tried again; 0: never."""
    stop_exit_codes: tuple[int, ...] = ()
    """After an end with one of these, it is not started again."""
    wrong_exit_codes: tuple[int, ...] = (CONFIGURATION,)
    """With these a process that was never ready says that its configuration is wrong: it would say so again."""


class Bounds(msgspec.Struct, frozen=True):
    """How long and how large a process may be. 0: without a bound."""

    max_memory_bytes: int = 0
    """Looked at every 5 s. Above it three times in a row: replaced by a new process first, then drained. Above one and a half of
    it: killed, after a moment in which what it runs may end. What does not is lost with it, and suspected: so no job that needs
    too much comes back for ever."""
    max_jobs: int = 0
    """A worker is replaced after so many."""
    max_lifetime_us: int = 0
    """Replaced after this long; it varies by a tenth, so that not all go together."""
    hang_us: int = 5 * MINUTE
    """A process that has not reported for so long is killed, and its jobs are let to others. One that has reported for so long
    that its event loop or a thread of its own stands still is replaced."""


class Scaling(msgspec.Struct, frozen=True):
    """How the number of a worker program's slots follows its load, from `Program.instances` on."""

    most: int = 0
    """More than `instances`: the number of workers follows what there is to do, between the two."""
    within_us: int = 30 * SECOND
    """So many workers are wanted that what is ready starts within this time."""
    cooldown_us: int = 5 * MINUTE
    """A worker goes when for so long fewer would have done."""


class Program(msgspec.Struct, frozen=True):
    """One program, with as many slots as it has instances. Times are microseconds."""

    name: str
    kind: ProgramKind
    command: tuple[str, ...]
    """What is executed, without a shell."""
    instances: int = 1
    """How many processes of it there are. `"max"`: one for each processor; -1: one less."""
    env: Mapping[str, str] = msgspec.field(default_factory=dict[str, str])
    cwd: str = ""
    """Where it runs. By default, beside the settings file."""
    listens: tuple[str, int] | None = None
    """Address and port that are held for its processes: they share it, and nobody is turned away while they change. Programs
    that are not ours find it as under systemd: LISTEN_FDS is 1, and it is descriptor 3."""
    restarts: Restarts = Restarts()
    bounds: Bounds = Bounds()
    scaling: Scaling = Scaling()
    stop_signal: signal.Signals = signal.SIGTERM
    """What tells a program that is not ours to end."""
    kill_timeout_us: int = 30 * SECOND
    """From the first signal to SIGKILL; a worker gets its `grace` on top. A worker that is about to be killed first writes down
    where it hangs."""
    drain_timeout_us: int = 0
    """How long a worker that was replaced may finish what it runs. 0: as long as that takes."""
    wait_ready: bool = True
    """A worker, or `relet web`, is online when it says that it is ready; false: when it runs. Other programs are online when they
    have run for a second."""
    listen_timeout_us: int = 30 * SECOND
    """How long it has to get ready."""
    reload_parallel: int = 1
    """How many processes may be on their way at a time in a reload, once a first one has got ready."""
    treekill: bool = True
    """What a process has started ends with it."""
    cron_restart: str = ""
    """When to reload it, one process after the other, or to start it if it has ended for good (`autorestart = false`). Five
    fields of cron, in UTC."""
    orphan_timeout_us: int = 3 * SECOND
    """How long a process may live when the supervisor was killed. Workers and servers end by themselves before."""

    @property
    def reports(self) -> bool:
        """Whether it says over the supervisor's socket how it is doing."""
        return self.kind is not ProgramKind.OTHER

    @property
    def says_ready(self) -> bool:
        """Whether it is online when it says so, and not before."""
        return self.reports and self.wait_ready

    def slot_name(self, number: int) -> str:
        """Slots are counted from 1; the first one has the program's name, however many there are."""
        return self.name if number == 1 else f"{self.name}-{number}"
