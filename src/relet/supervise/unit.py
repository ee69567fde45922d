"""The systemd unit of a supervisor. Pure: what it has to know is handed in."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import ceil
from pathlib import Path

import msgspec

from relet.runtime.clock import SECOND

LINGER_US = 10 * SECOND
"""So much longer than everything may take to end, systemd waits before it kills."""


class Service(msgspec.Struct, frozen=True):
    """What runs where."""

    command: Sequence[str]
    folder: Path
    """The project's: it is started there, finds its settings there, and may write there."""
    writes: Sequence[Path]
    """Other folders that it writes to."""
    stop_us: int
    """How long its processes may take to end."""
    user: str = ""
    """Empty: a service of the user who asks, and not of the system."""
    node_unit: str = ""
    """In a cluster, the unit of the node: it starts before this one, and stops after it."""


def unit(service: Service) -> Iterator[str]:
    """Lines of the unit file."""
    folder = _plain(str(service.folder))
    yield from (
        "[Unit]",
        f"Description=Background jobs of {_plain(service.folder.name)}",
        "Wants=network-online.target",
        "After=network-online.target postgresql.service",
        *(f"{key}={service.node_unit}" for key in ("Wants", "After") if service.node_unit),
        "# It is started again for as long as it takes.",
        "StartLimitIntervalSec=0",
        "",
        "[Service]",
        "Type=notify",
        "NotifyAccess=main",
        f"ExecStart={' '.join(_word(word, '$') for word in service.command)}",
        "ExecReload=/bin/kill -HUP $MAINPID",
        f"WorkingDirectory={folder}",
        "# What others must not read belongs there, RELET_URL for example.",
        f"EnvironmentFile=-{folder}/relet.env",
        "Restart=always",
        "RestartSec=1",
        "# What it is to run makes no sense: that would not change by itself.",
        "RestartPreventExitStatus=2 78",
        "WatchdogSec=30",
        "# It is ready with its first worker, which may have to wait for its store.",
        "TimeoutStartSec=infinity",
        "# What runs gets its time before anything is killed.",
        f"TimeoutStopSec={ceil((service.stop_us + LINGER_US) / SECOND)}",
        "KillMode=mixed",
        "OOMPolicy=continue",
        "LimitNOFILE=65536",
        "",
    )
    yield from _ending(service)


def node_unit(service: Service) -> Iterator[str]:
    """Lines of the unit of a cluster's node. It runs none of the project's code, so a deploy does not restart it."""
    folder = _plain(str(service.folder))
    yield from (
        "[Unit]",
        f"Description=Cluster node of {_plain(service.folder.name)}",
        "Wants=network-online.target",
        "After=network-online.target",
        "StartLimitIntervalSec=0",
        "",
        "[Service]",
        f"ExecStart={' '.join(_word(word, '$') for word in service.command)}",
        f"WorkingDirectory={folder}",
        f"EnvironmentFile=-{folder}/relet.env",
        "Restart=always",
        "RestartSec=1",
        "KillMode=mixed",
        "OOMPolicy=continue",
        "LimitNOFILE=65536",
        "",
    )
    yield from _ending(service)


def _ending(service: Service) -> Iterator[str]:
    yield from _hardening(service) if service.user else ()
    yield from ("[Install]", f"WantedBy={'multi-user' if service.user else 'default'}.target")


def _hardening(service: Service) -> Iterator[str]:
    """Nothing but its own folders can be written. Workers find each other's locks in a folder that is made for them."""
    yield f"User={service.user}"
    yield "RuntimeDirectory=%N"
    yield "RuntimeDirectoryMode=0700"
    yield "Environment=RELET_LOCK_DIR=%t/%N"
    yield "# Folders that jobs write to: add yours."
    yield f"ReadWritePaths={' '.join(_word(str(folder)) for folder in (service.folder, *service.writes))}"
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


def _plain(text: str) -> str:
    """As the rest of a line: % begins a name that systemd knows."""
    return text.replace("%", "%%")


def _word(word: str, doubled: str = "") -> str:
    """One of several words: quoted where need be. `doubled`: another character that has a meaning there."""
    plain = _plain(word)
    for char in doubled:
        plain = plain.replace(char, char * 2)
    if plain and not any(char in plain for char in " \t\"'\\;"):
        return plain
    return '"' + plain.replace("\\", "\\\\").replace('"', '\\"') + '"'
