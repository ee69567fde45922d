"""`relet backup`: copy the store into a folder, once or at an interval."""

from __future__ import annotations

import re
from argparse import Namespace
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from relet.cli.exits import CommandError, Exit
from relet.cli.host import CommandHost, current_user
from relet.cli.output import Output
from relet.cli.parser import Parser, positive_int
from relet.cli.target import open_target_store
from relet.formats.duration import to_us
from relet.records.formatting import size
from relet.runtime.clock import SECOND, Ids, SystemClock, pause
from relet.settings import Settings
from relet.store.backup import BACKUP_ACTION, backup, backup_suffix

OUT_OF_DATE = 1
"""The exit status if the backup may lack recent writes, because the local cluster node could not reach a quorum."""

_BACKUP_NAME = re.compile(r"relet-\d{8}T\d{6}Z\.(db|dump)")


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument("folder", help="the destination folder; it is created if necessary")
    parser.add_argument(
        "--keep", metavar="N", type=positive_int, default=0, help="keep only the newest N backups in the folder"
    )
    parser.add_argument("--every", metavar="DURATION", help="keep running, and write a backup at this interval")


def run(host: CommandHost, args: Namespace, out: Output) -> int:
    every_us = to_us(args.every, name="--every") if args.every else 0
    settings = host.settings
    folder = Path(args.folder)
    clock = SystemClock()
    while True:
        # Wait until the next backup is due, even if this command has only just started.
        # Without the wait, a restart loop would write many backups quickly, and `--keep` would delete all older ones.
        if every_us and (backups := _list_backups(folder)):
            pause(max(0, int(backups[-1].stat().st_mtime * SECOND) + every_us - clock.now()))
        written, is_current = _write_backup(settings, folder, out)
        removed = _prune(folder, args.keep) if args.keep else []
        out.record(
            {"file": str(written), "bytes": written.stat().st_size, "removed": [str(file) for file in removed]},
            lambda written=written: [f"{written} ({size(written.stat().st_size)})"],
        )
        out.flush()
        if not every_us:
            return Exit.OK if is_current else OUT_OF_DATE


def _write_backup(settings: Settings, folder: Path, out: Output) -> tuple[Path, bool]:
    """Write a backup, and return its path and whether it is known to contain the latest writes.

    The file gets its final name only when it is complete. A backup that may lack recent writes is not recorded in the
    audit log.
    """
    clock = SystemClock()
    name = f"relet-{datetime.fromtimestamp(clock.now() // SECOND, UTC):%Y%m%dT%H%M%SZ}{backup_suffix(settings.url)}"
    file = folder / name
    partial_file = folder / f"{name}.part"
    with open_target_store(settings, out) as store:
        try:
            folder.mkdir(parents=True, exist_ok=True)
            partial_file.unlink(missing_ok=True)
            stale_reason = backup(settings.url, partial_file)
            # Keep the backup private, because it contains the arguments and results of all jobs.
            partial_file.chmod(0o600)
            partial_file.rename(file)
        except OSError as error:
            raise CommandError(Exit.REFUSED, f"{folder} cannot be written", str(error)) from error
        finally:
            with suppress(OSError):
                partial_file.unlink(missing_ok=True)
        if stale_reason:
            out.error(f"{file} may lack the latest writes", stale_reason)
            return file, False
        audit_id = Ids(clock).job()
        store.begin_audit(audit_id, current_user(), "", "cli", BACKUP_ACTION, str(file), "", "")
        store.end_audit(audit_id, "done", None, None, None)
    return file, True


def _list_backups(folder: Path) -> list[Path]:
    """List the backups that this command has written to the folder, oldest first."""
    return sorted(file for file in folder.glob("relet-*") if _BACKUP_NAME.fullmatch(file.name))


def _prune(folder: Path, keep: int) -> list[Path]:
    removed = _list_backups(folder)[:-keep]
    for file in removed:
        file.unlink()
    return removed
