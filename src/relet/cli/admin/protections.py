"""Ask before a resume switches a budget off."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterable

from relet.cli.output import Output


def confirm_resume(out: Output, warnings: Iterable[str]) -> None:
    """Print the warnings that are not empty, and ask whether to go on. A script is not asked. Raises CommandError."""
    found = sorted(set(filter(None, warnings)))
    for warning in found:
        out.info(warning)
    if found and out.stdin.isatty():
        out.confirm(Namespace(dry_run=False, yes=False, no_input=False), "resume", "anyway", len(found))
