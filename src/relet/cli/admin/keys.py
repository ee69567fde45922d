"""`relet keys`: create an encryption key, list the keys in use, and rotate them."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.exits import Exit
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser, Subcommands, add_output_flags
from relet.operations import keys
from relet.records.access import EncryptionKey, KeyReport
from relet.records.formatting import plural
from relet.runtime.clock import SECOND, Clock, secret
from relet.store.port.encryption import Scanned


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    subcommands.add("ls", "count the stored values of each key", run_ls)
    add_output_flags(subcommands.add("new", "print a new key, for RELET_KEYS").set_handler(run_new))
    rotate = subcommands.add("rotate", "re-encrypt all stored values with the first key", run_rotate)
    rotate.add_argument("--force", action="store_true", help="even if live workers do not have that key")


def run_new(_args: Namespace, out: Output) -> None:
    key = secret(32)
    out.record({"key": key}, lambda: [key])


def run_ls(host: CommandHost, _args: Namespace, out: Output) -> None:
    _print_report(out, host.perform_with_progress(keys.ls, _Progress(out, host.clock)))


def run_rotate(host: CommandHost, args: Namespace, out: Output) -> int:
    """Re-encrypt all values with the current encryption key. Exit with status 6 if some still use another key."""
    report = host.perform_with_progress(keys.rotate, _Progress(out, host.clock), force=args.force)
    _print_report(out, report)
    out.info(f"{plural(report.rewritten, 'value')} re-encrypted, {report.left:,} left")
    if report.left > len(report.unchecked):
        out.info(
            "keep the old keys: a key is missing here, a process still writes with an old key, a worker of 0.9.0 "
            "still needs the secrets of webhooks in plain text, or values are damaged"
        )
    return Exit.UNHEALTHY if report.left else Exit.OK


def _print_report(out: Output, report: KeyReport) -> None:
    out.record(report, lambda: [out.safe_line(_key_line(key)) for key in report.keys])
    for reason in report.unchecked:
        out.info(reason)


def _key_line(key: EncryptionKey) -> str:
    here = "current" if key.current else "" if key.available else "missing here"
    without = f"unknown to {', '.join(key.workers_without)}" if key.workers_without else ""
    return "  ".join(filter(None, (f"{key.id:8}", plural(key.values, "value"), here, without)))


class _Progress:
    """A callback that prints, every two seconds, how far the scan of encrypted values has come."""

    def __init__(self, out: Output, clock: Clock) -> None:
        self._out = out
        self._clock = clock
        self._printed_at = clock.steady()
        self._read = self._rewritten = 0

    def __call__(self, page: Scanned) -> None:
        self._read += page.values.total()
        self._rewritten += page.rewritten
        if self._clock.steady() - self._printed_at >= 2 * SECOND:
            self._printed_at = self._clock.steady()
            self._out.info(f"{self._read:,} values read, {self._rewritten:,} re-encrypted")
