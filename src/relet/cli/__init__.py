"""The command line. `main` is the program `relet`; every command is one module, imported when it is used."""

from __future__ import annotations

import gc
from collections.abc import Sequence


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit status: see `relet.cli.exits`. Never raises but for a bug."""
    if argv is None:
        gc.disable()  # until the command is imported
    from relet.cli.program import run

    return run(argv)
