"""Generate systemd unit files, and send the supervisor's readiness, status and watchdog pings to systemd.

The notifications follow sd_notify(3): NAME=value lines in one datagram. Without systemd, nothing is sent.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from math import ceil
from pathlib import Path
from typing import NamedTuple

import msgspec

from relet.runtime.clock import SECOND

EXTEND_US = 30 * SECOND
"""How much more time the supervisor requests from systemd at shutdown, while workers are still finishing jobs.

The request is repeated until they are done.
"""
EXTEND_INTERVAL_US = 5 * SECOND
STOP_MARGIN_US = 10 * SECOND
"""How much longer systemd's stop timeout is than the stop timeouts of the supervised programs."""
RUNTIME_STATE_FOLDER = "%t/%N/up"
"""A state directory that belongs to no release. systemd expands it to a path such as /run/shop/up."""


class SupervisorState(NamedTuple):
    """The summary of the supervisor's state that is reported to systemd."""

    online: int
    slots: int
    reloading: bool
    ending: bool
    is_healthy: bool
    """True if a process is online or finishing its jobs, if a reload is under way, or if nothing is supposed to run.

    The systemd watchdog is pinged only while this is true.
    """


class SystemdNotifier:
    """Sends sd_notify messages to systemd.

    It removes systemd's variables from the environment, so that child processes cannot notify on its behalf.
    """

    def __init__(self, environ: MutableMapping[str, str]) -> None:
        address = environ.pop("NOTIFY_SOCKET", "")
        watchdog = environ.pop("WATCHDOG_USEC", "")
        watchdog_pid = environ.pop("WATCHDOG_PID", "")
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) if address else None
        if self._socket is not None:
            self._socket.setblocking(False)
        watched = self._socket is not None and watchdog.isdecimal() and watchdog_pid in ("", str(os.getpid()))
        self._ping_interval_us = int(watchdog) // 2 if watched else 0
        self._pinged_at = 0
        self._extended_at = 0
        self._ready = False
        self._unsent: dict[str, bytes] = {}
        """The latest message of each kind that systemd has not received yet, oldest first.

        A send must not block, but a lost READY=1 would make systemd wait for ever.
        """
        self._previous_state = SupervisorState(0, 0, False, False, True)

    @property
    def next_at(self) -> int | None:
        """The time of the next watchdog ping, or None if the watchdog is off or the supervisor is unhealthy."""
        return (
            self._pinged_at + self._ping_interval_us
            if self._ping_interval_us and self._previous_state.is_healthy
            else None
        )

    def update(self, state: SupervisorState, now: int) -> None:
        """Notify systemd of state changes, and ping its watchdog when due. `now` is the kernel's monotonic time."""
        if self._socket is None:
            return
        before, self._previous_state = self._previous_state, state
        if state.reloading and not before.reloading:
            self._queue("RELOADING=1", f"MONOTONIC_USEC={now}")
        if (state.online and not self._ready) or (before.reloading and not state.reloading):
            self._ready = True
            self._queue("READY=1")
        if state.ending and not before.ending:
            self._queue("STOPPING=1")
        if state != before:
            self._queue(f"STATUS={state.online} of {state.slots} slots are online")
        if state.ending and now - self._extended_at >= EXTEND_INTERVAL_US:
            self._extended_at = now
            self._queue(f"EXTEND_TIMEOUT_USEC={EXTEND_US}")
        if self._ping_interval_us and now - self._pinged_at >= self._ping_interval_us and state.is_healthy:
            self._pinged_at = now
            self._queue("WATCHDOG=1")
        self._flush(self._socket)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()

    def _queue(self, *lines: str) -> None:
        kind = lines[0].partition("=")[0]
        self._unsent.pop(kind, None)
        self._unsent[kind] = "\n".join(lines).encode()

    def _flush(self, sock: socket.socket) -> None:
        for kind, message in self._unsent.copy().items():
            try:
                sock.sendto(message, self._address)
            except OSError:
                return  # The next update tries again.
            del self._unsent[kind]


class Service(msgspec.Struct, frozen=True):
    """The settings from which a systemd unit file is generated."""

    command: Sequence[str]
    folder: Path
    """The project directory. The service starts there, finds its settings there, and may write there."""
    writes: Sequence[Path]
    """Other directories that the service may write to."""
    stop_us: int
    """The time that the service's processes may take to stop."""
    user: str = ""
    """The user of a system service. Empty means a user service (`systemctl --user`)."""
    node_unit: str = ""
    """The unit of this host's database node, which starts before this service and stops after it. Empty if none."""
    reload_command: Sequence[str] = ()
    """The command for `systemctl reload`. Unlike a signal, it waits, and fails if the new code cannot start."""
    variables: Mapping[str, str] = {}
    """The environment variables that lead to the application. `relet.env` overrides them."""
    title: str = ""
    """The project's name, if it differs from that of its folder."""
    sets_pwd: bool = False
    """Whether `folder` leads through a link. The supervisor learns of the link from PWD, which systemd does not set."""
    releases: Path | None = None
    """The folder of all releases, if a deploy changes the link.

    It is writable as a whole, because systemd resolves the links in `ReadWritePaths` only when the service starts.
    """
    uses_runtime_folder: bool = False
    """Whether the supervisor's commands get `RUNTIME_STATE_FOLDER` as their `--folder`."""

    @property
    def name(self) -> str:
        return self.title or self.folder.name


def unit(service: Service) -> Iterator[str]:
    """Yield the lines of the supervisor's unit file."""
    folder = _escape_specifiers(str(service.folder))
    state_flag = f" --folder {RUNTIME_STATE_FOLDER}" if service.uses_runtime_folder else ""
    yield from (
        "[Unit]",
        f"Description=Background jobs of {_escape_specifiers(service.name)}",
        "Wants=network-online.target",
        "After=network-online.target postgresql.service",
        *(f"{key}={service.node_unit}" for key in ("Wants", "After") if service.node_unit),
        "# Never stop restarting the service.",
        "StartLimitIntervalSec=0",
        "",
        "[Service]",
        "Type=notify",
        "NotifyAccess=main",
        f"ExecStart={_command_line(service.command)}{state_flag}",
        f"ExecReload={_command_line(service.reload_command)}{state_flag}",
        f"WorkingDirectory={folder}",
        *([f"Environment={_quote_argument(f'PWD={service.folder}')}"] if service.sets_pwd else []),
        *(f"Environment={_quote_argument(f'{name}={value}')}" for name, value in service.variables.items()),
        "# Put secrets, such as RELET_URL, into this file.",
        f"EnvironmentFile=-{folder}/relet.env",
        "Restart=always",
        "RestartSec=1",
        "# These statuses mean an invalid configuration, which a restart would not fix.",
        "RestartPreventExitStatus=2 78",
        "WatchdogSec=30",
        "# The service is ready when its first worker is, which may have to wait for the store.",
        "# This limit also applies to a reload, which may have to wait for Celery's running tasks.",
        "TimeoutStartSec=infinity",
        "# Give running jobs their grace period before anything is killed.",
        f"TimeoutStopSec={ceil((service.stop_us + STOP_MARGIN_US) / SECOND)}",
    )
    yield from _common_lines(service)


def node_unit(service: Service) -> Iterator[str]:
    """Yield the lines of the systemd unit file for a node of the database cluster.

    A node runs none of the project's code, so a deploy does not restart it.
    """
    folder = _escape_specifiers(str(service.folder))
    yield from (
        "[Unit]",
        f"Description=Cluster node of {_escape_specifiers(service.name)}",
        "Wants=network-online.target",
        "After=network-online.target",
        "StartLimitIntervalSec=0",
        "",
        "[Service]",
        f"ExecStart={_command_line(service.command)}",
        f"WorkingDirectory={folder}",
        f"EnvironmentFile=-{folder}/relet.env",
        "Restart=always",
        "RestartSec=1",
    )
    yield from _common_lines(service)


def _common_lines(service: Service) -> Iterator[str]:
    yield from ("KillMode=mixed", "OOMPolicy=continue", "LimitNOFILE=65536", "")
    yield from _hardening(service) if service.user else ()
    yield from ("[Install]", f"WantedBy={'multi-user' if service.user else 'default'}.target")


def _hardening(service: Service) -> Iterator[str]:
    """Yield the unit file's sandboxing options, which allow writes only to the service's own directories.

    They include a runtime directory for the workers' lock files, through which workers detect each other's death.
    """
    yield f"User={service.user}"
    yield "RuntimeDirectory=%N"
    yield "RuntimeDirectoryMode=0700"
    yield "# Keep the lock files, so that a restarted service gets its jobs back at once."
    yield "RuntimeDirectoryPreserve=yes"
    yield "Environment=RELET_LOCK_DIR=%t/%N"
    yield "# Add the folders that your jobs write to."
    writable = (service.releases or service.folder, *service.writes)
    yield f"ReadWritePaths={' '.join(_quote_argument(str(folder)) for folder in writable)}"
    yield from (
        "ProtectSystem=strict",
        "ProtectHome=read-only",
        "PrivateTmp=yes",
        "ProtectKernelTunables=yes",
        "ProtectKernelModules=yes",
        "ProtectKernelLogs=yes",
        "ProtectControlGroups=yes",
        "ProtectClock=yes",
        "ProtectHostname=yes",
        "NoNewPrivileges=yes",
        "CapabilityBoundingSet=",
        "RestrictSUIDSGID=yes",
        "RestrictRealtime=yes",
        "LockPersonality=yes",
        "SystemCallArchitectures=native",
        "",
    )


def _command_line(words: Sequence[str]) -> str:
    return " ".join(_quote_argument(word, "$") for word in words)


def _escape_specifiers(text: str) -> str:
    """Escape `%`, which starts a specifier in a unit file."""
    return text.replace("%", "%%")


def _quote_argument(word: str, doubled: str = "") -> str:
    """Escape one argument for a unit file, and quote it if necessary. The characters in `doubled` are escaped too."""
    plain = _escape_specifiers(word)
    for char in doubled:
        plain = plain.replace(char, char * 2)
    if plain and not any(char in plain for char in " \t\"'\\;"):
        return plain
    return '"' + plain.replace("\\", "\\\\").replace('"', '\\"') + '"'
