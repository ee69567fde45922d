"""`relet restore`: replace a SQLite store with a backup, and adopt it."""

from __future__ import annotations

from argparse import Namespace
from contextlib import closing
from pathlib import Path

from relet.cli.exits import CommandError, Exit
from relet.cli.host import CommandHost, audit_command
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.setup.adopt import HOLD_NOTICE
from relet.errors import UsageError
from relet.store.db.copies import is_detached_as
from relet.store.open import is_cluster, open_store, sqlite_file
from relet.store.restore import refuse_other_store, restoring

RESTORE_ACTION = "store.restore"


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument("file", metavar="FILE", help="the backup; it stays unchanged, and the replaced file is kept")


def run(host: CommandHost, args: Namespace, out: Output) -> None:
    settings = host.settings
    if (target := sqlite_file(settings.url)) is None:
        steps = (
            "relet cluster init --from FILE ADDRESS…"
            if is_cluster(settings.url)
            else "pg_restore, and then relet adopt"
        )
        raise UsageError(f"This command restores only a SQLite file. Nothing was changed. For this store, use {steps}.")
    if not target.exists() and settings.source("url") == "default":
        raise UsageError(
            f"Nothing names a store here, and {target.resolve()} does not exist. Nothing was changed. Run the command in "
            "your project's folder, or name the file to restore with --url sqlite:///PATH."
        )
    if not settings.copy_name:
        refuse_other_store(Path(args.file), target)
    if settings.copy_name and target.exists() and not host.store.insights.is_copy():
        host.require_writable()
    host.close()  # The file can only be replaced while no connection has it open.
    try:
        with (
            restoring(Path(args.file), target) as restore,
            closing(open_store(f"sqlite:///{restore.draft}", keys=settings.keys)) as store,
        ):
            is_adopted = not settings.copy_name or is_detached_as(settings.copy_name, store.insights.origins())
            if is_adopted:
                store.adopt()
            audit_command(store, RESTORE_ACTION, args.file)
    except OSError as error:
        raise CommandError(Exit.REFUSED, f"{target} cannot be replaced", str(error)) from error
    out.info(
        f"{target.resolve()} is restored"
        + (f"; the replaced file is now {restore.replaced}" if restore.replaced else "")
    )
    out.info(HOLD_NOTICE if is_adopted else f"it runs nothing until you empty it: relet detach {target.resolve()}")
    replaced = restore.replaced and str(restore.replaced)
    out.record({"file": str(target), "replaced": replaced, "adopted": is_adopted}, list)
