"""`relet version`: print the versions of Relet, Python and the main dependencies."""

from __future__ import annotations

import platform
import sys
from argparse import Namespace
from importlib.metadata import PackageNotFoundError, version

from relet.cli.output import Output
from relet.cli.parser import Parser, add_output_flags
from relet.runtime.version import __version__


def configure(parser: Parser) -> None:
    parser.set_handler(run)
    add_output_flags(parser)


def run(_args: Namespace, out: Output) -> None:
    versions = {
        "relet": __version__,
        "python": platform.python_version(),
        "platform": platform.platform(),
        **{name: _version(name) for name in ("apsw", "psycopg", "msgspec", "uvloop")},
    }
    out.record(versions, lambda: [f"relet {__version__} on Python {sys.version_info.major}.{sys.version_info.minor}"])


def _version(name: str) -> str | None:
    """Return the version of an installed package without importing it, or None if it is not installed."""
    try:
        return version(name)
    except PackageNotFoundError:
        return None
