"""The subcommands of `relet up` that print configuration.

`relet up import` converts a PM2 ecosystem file or a Procfile to sections of relet.toml. `relet up systemd` prints a
unit that runs `relet up` as a service.
"""

from __future__ import annotations

import os
import re
import sys
from argparse import Namespace
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.processes.up_status import state_dir_of
from relet.settings import Settings
from relet.settings.sources import project_dir

if TYPE_CHECKING:
    from relet.supervise.pm2_import import Imported

_PROCFILE = re.compile(r"procfile(\..+)?|.+\.procfile", re.IGNORECASE)


def configure_import(parser: Parser) -> None:
    parser.set_handler(run_import)
    parser.add_argument("file", type=Path, metavar="FILE", help="ecosystem.config.js, its JSON or YAML, or a Procfile")
    parser.add_argument("--env", metavar="NAME", default="", help="apply the ecosystem file's env_NAME on top of env")


def run_import(args: Namespace, out: Output) -> None:
    from relet.supervise.config import TABLE
    from relet.supervise.pm2_import import toml

    try:
        imported = _import_programs(args.file, args.env)
    except OSError as error:
        raise CommandError(
            Exit.NOT_FOUND, f"{args.file} cannot be read: {error.strerror}", "Nothing was imported."
        ) from None
    for line in toml(imported, TABLE):
        out.line(line)
    out.info("Append it to relet.toml, then: relet up")
    if not any("relet" in str(program.section.get("command")) for program in imported):
        out.info("Only the listed programs will run. To also run a Relet worker, add the line: [up.primary]")


def _import_programs(file: Path, environment: str) -> list[Imported]:
    from relet.formats.textfile import decode_text_file
    from relet.settings.envfile import read_env_file
    from relet.supervise.pm2_import import from_ecosystem, from_procfile

    text = decode_text_file(file.read_bytes(), file)
    if not _PROCFILE.fullmatch(file.name):
        return from_ecosystem(text, environment, yaml=file.suffix.lower() in (".yml", ".yaml"))
    env = file.parent / ".env"  # Foreman, the usual Procfile runner, loads this file for every program.
    if not env.is_file():
        return from_procfile(text)
    env_path = os.path.relpath(env)
    return [
        replace(program, section={**program.section, "env_file": env_path}) if program.name else program
        for program in from_procfile(text, read_env_file(env))
    ]


def configure_systemd(parser: Parser) -> None:
    parser.set_handler(run_systemd)
    parser.add_argument(
        "--user",
        metavar="NAME",
        default="",
        help="print a system unit that runs as this user (default: a user unit)",
    )
    parser.add_argument("--node", action="store_true", help="print the unit that runs the cluster node instead")


def run_systemd(args: Namespace, out: Output) -> None:
    from relet.supervise.config import longest_stop_us, programs
    from relet.supervise.systemd import Service, node_unit, unit

    folder = project_dir(Path.cwd()).resolve()
    url = Settings.load().url
    state_dir = state_dir_of(args).folder
    writable = [path.resolve() for path in (_data_folder(url, folder), state_dir)]
    extra_folders = list(dict.fromkeys(path for path in writable if not path.is_relative_to(folder)))
    # Imported here so that the `relet up` supervisor can load this module without loading the database code.
    from relet.store.open import is_cluster

    relet = [sys.executable, "-m", "relet"]
    node = f"{folder.name}-node" if is_cluster(url) else ""
    if args.node and not node:
        raise CommandError(
            Exit.USAGE, "this project has no cluster.toml", "Next: relet cluster init, or leave out --node"
        )
    if args.node:
        lines = node_unit(Service([*relet, "cluster", "node"], folder, extra_folders, 0, args.user))
    else:
        stop_us = max(map(longest_stop_us, programs(folder)), default=0)
        flags = [*(["--folder", str(state_dir.resolve())] if args.folder else []), *(["--no-node"] if node else [])]
        lines = unit(
            Service([*relet, "up", *flags], folder, extra_folders, stop_us, args.user, node and f"{node}.service")
        )
    for line in lines:
        out.line(line)
    _print_install_advice(args.user, node if args.node else folder.name, out)
    if node and not args.node:
        out.info(f"It needs {node}.service, which the same command prints with --node")


def _data_folder(url: str, project: Path) -> Path:
    from relet.store.open import is_cluster, sqlite_file

    if is_cluster(url):
        from relet.store.cluster.config import locate

        return locate(url).folder(1).path.parent
    file = sqlite_file(url)
    return (project / file).parent if file else project


def _print_install_advice(user: str, name: str, out: Output) -> None:
    """Print how to install the systemd unit.

    Use stderr, because stdout holds the unit and may be redirected to a file.
    """
    manager, file = ("systemctl", "/etc/systemd/system") if user else ("systemctl --user", "~/.config/systemd/user")
    out.info(f"Write it to {file}/{name}.service, then: {manager} daemon-reload && {manager} enable --now {name}")
    if not user:
        out.info("To keep it running after you log out: loginctl enable-linger")
