"""`relet adopt`: declare that a restored or moved store replaces its original."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.host import CommandHost, audit_command, current_user
from relet.cli.output import Output
from relet.cli.parser import Parser, add_confirmation_flags
from relet.records.formatting import plural

ADOPT_ACTION = "store.adopt"
HOLD_NOTICE = (
    "a flow from before the restore that has something to undo keeps waiting after its timeout, and relet status "
    "reports it as flow_held; if no event was lost, run: relet adopt --nothing-lost"
)


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument(
        "--nothing-lost",
        action="store_true",
        help="the store has every write of its original, as after a planned move, so flows time out as usual; "
        "on a store that is already adopted, this asks before it ends the holds of a restore",
    )
    add_confirmation_flags(parser)


def run(host: CommandHost, args: Namespace, out: Output) -> None:
    host.require_writable()
    store = host.store
    was_copy = store.insights.is_copy()
    released = 0
    if args.nothing_lost and not was_copy and store.insights.restored_at() is not None:
        is_changed = out.confirm(args, "end", "the holds of the last restore, so that its flows may be undone", 1)
        if is_changed:
            released = store.end_restore_holds(current_user())
            out.info(
                f"flows time out as usual again, including {plural(released, 'wait')} that a restore had kept open"
            )
    elif args.dry_run:
        is_changed = out.confirm(args, "adopt", f"the store {host.settings.whole_url}", 1)
    else:
        is_changed = True
        store.adopt(nothing_lost=args.nothing_lost)
        out.info(f"the store {host.settings.whole_url} is now the original, and workers may run on it")
        if not args.nothing_lost:
            out.info(HOLD_NOTICE)
    if is_changed:
        audit_command(store, ADOPT_ACTION, "", '{"nothing_lost":true}' if args.nothing_lost else "")
    out.record({"was_copy": was_copy, "changed": is_changed, "released_waits": released}, list)
