"""`relet up systemd`: print a unit that runs `relet up`, or the cluster's node, as a service."""

from __future__ import annotations

import os
import sys
from argparse import Namespace
from pathlib import Path

from msgspec.structs import replace

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.processes.up_status import state_dir_of
from relet.settings import Settings
from relet.settings.sources import project_dir
from relet.supervise.release_link import ReleaseLink, local_store
from relet.supervise.systemd import RUNTIME_STATE_FOLDER, Service, node_unit, unit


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
    # Imported here so that the `relet up` supervisor can load this module without loading the database code.
    from relet.store.open import is_cluster

    folder = project_dir(Path.cwd()).resolve()
    url = _store_url()
    if args.node and not is_cluster(url):
        raise CommandError(
            Exit.USAGE, "this project has no cluster.toml", "Next: relet cluster init, or leave out --node"
        )
    store = local_store(url, folder)
    store = store and store.resolve()
    # A cluster's store is a folder. SQLite creates further files beside its own.
    data_folder = folder if store is None else store if is_cluster(url) else store.parent
    state_folder = state_dir_of(args).folder.resolve()
    writes = [path for path in (data_folder, state_folder) if not path.is_relative_to(folder)]
    service = Service((), folder, list(dict.fromkeys(writes)), 0, args.user)
    link = ReleaseLink.find()
    if link is not None and folder.is_relative_to(link.release):
        service = _behind_link(service, link, state_folder)
    relet = _relet_behind(link) if link and service.releases else [sys.executable, "-m", "relet"]
    node = f"{service.name}-node" if is_cluster(url) else ""
    if args.node:
        lines = node_unit(replace(service, command=[*relet, "cluster", "node"]))
    else:
        flags = ["--folder", str(state_folder)] if args.folder and not service.uses_runtime_folder else []
        lines = unit(_supervisor_service(service, relet, flags, node))
    for line in lines:
        out.line(line)
    _print_install_advice(args.user, node if args.node else service.name, out)
    if node and not args.node:
        out.info(f"It needs {node}.service, which the same command prints with --node")
    if link is not None and service.releases is not None:
        _print_release_advice(link, store, out)
    if service.uses_runtime_folder and not args.node:
        runtime = RUNTIME_STATE_FOLDER.replace("%t", "/run" if args.user else "$XDG_RUNTIME_DIR")
        out.info(f"To see its processes: relet up status --folder {runtime.replace('%N', service.name)}")


def _store_url() -> str:
    """Return the URL of the workers' store. Under `manage.py`, only the App knows it, from `DATABASES`."""
    from relet.cli.lookup import find_app

    settings = Settings.load()
    return find_app(settings).app.url if settings.app and "django" in sys.modules else settings.url


def _relet_behind(link: ReleaseLink) -> list[str]:
    """Return the command that runs Relet with the Python of whichever release the link leads to."""
    python = link.through(Path(sys.executable))
    script = python.with_name("relet")
    # The script's first line names its release's own Python. A supervisor that was started through the link's Python
    # would, after a deploy, import its own remaining modules from the new release.
    return [str(script)] if python.is_relative_to(link.path) and script.exists() else [str(python), "-m", "relet"]


def _supervisor_service(service: Service, relet: list[str], folder_flags: list[str], node: str) -> Service:
    from relet.supervise.config import longest_stop_us, programs

    return replace(
        service,
        command=[*relet, "up", *folder_flags, *(["--no-node"] if node else [])],
        reload_command=[*relet, "up", "reload", *folder_flags],
        variables=_django_variables(service.folder.resolve()),
        stop_us=max(map(longest_stop_us, programs(service.folder.resolve())), default=0),
        node_unit=node and f"{node}.service",
    )


def _django_variables(folder: Path) -> dict[str, str]:
    """Return the variables with which `manage.py relet` finds the project. The unit does not run `manage.py`."""
    if not (settings_module := os.environ.get("DJANGO_SETTINGS_MODULE")):
        return {}
    paths = [os.path.realpath(path) for path in os.environ.get("PYTHONPATH", "").split(os.pathsep) if path]
    if (link := ReleaseLink.find()) and link.releases:
        # With a relative path, each process finds the folder in its own release.
        paths = [os.path.relpath(path, folder) if Path(path).is_relative_to(link.release) else path for path in paths]
    variables = {
        "DJANGO_SETTINGS_MODULE": settings_module,
        "RELET_APP": os.environ.get("RELET_APP"),
        "PYTHONPATH": os.pathsep.join(paths),
    }
    return {name: value for name, value in variables.items() if value}


def _behind_link(service: Service, link: ReleaseLink, state_folder: Path) -> Service:
    """Make a service start in whichever release the link leads to."""
    folder = link.through(service.folder)
    if link.releases is None:
        return replace(service, folder=folder, sets_pwd=True, title=service.name)
    return replace(
        service,
        folder=folder,
        sets_pwd=True,
        title=folder.parent.name if folder.name == "current" else folder.name,
        releases=link.releases,
        writes=[path for path in service.writes if not path.is_relative_to(link.releases)],
        # A reload starts in the new release, and would not find a supervisor whose folder is in an older one.
        uses_runtime_folder=state_folder.is_relative_to(link.release),
    )


def _print_install_advice(user: str, name: str, out: Output) -> None:
    """Print how to install the systemd unit.

    Use stderr, because stdout holds the unit and may be redirected to a file.
    """
    manager, file = ("systemctl", "/etc/systemd/system") if user else ("systemctl --user", "~/.config/systemd/user")
    out.info(f"Write it to {file}/{name}.service, then: {manager} daemon-reload && {manager} enable --now {name}")
    if not user:
        out.info("To keep it running after you log out: loginctl enable-linger")


def _print_release_advice(link: ReleaseLink, store: Path | None, out: Output) -> None:
    if store is not None and store.exists() and store.is_relative_to(link.release):
        out.info(
            f"The store {store} is inside this release, so the service would open an empty one when it starts in the "
            "next. Move it out of the releases first."
        )
    if Path(sys.prefix).resolve().is_relative_to(link.release):
        out.info("This release has a Python of its own, so deploy with `systemctl restart` instead of a reload.")
