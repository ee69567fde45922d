"""`relet move`: move all of Relet's data to another database, and close the old database."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Mapping

from msgspec.structs import asdict

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.cli.parser import Parser, add_confirmation_flags, add_output_flags
from relet.errors import Refused, StoreError
from relet.records.formatting import plural
from relet.runtime.clock import SECOND, SystemClock
from relet.settings import Settings
from relet.settings.kinds import without_driver
from relet.store.db.copies import require_detached
from relet.store.move.copier import Progress
from relet.store.move.protocol import Move, Plan, open_move
from relet.store.open import is_cluster

_PROGRESS_INTERVAL_US = 2 * SECOND
_MILESTONES = {
    "closed": "the old store is closed; copying the unfinished work",
    "verified": "the unfinished work is copied and verified",
    "opened": "the new store is open: start your workers and producers with its URL now, and let this command finish",
    "left": "the history is copied and verified",
}
_COUNTS = {
    "copying": "copied {done:,} rows",
    "verifying": "verified {done:,} of {total:,} rows",
    "history": "history: {done:,} of {total:,} jobs",
}


def configure(parser: Parser) -> None:
    parser.set_handler(run)
    parser.add_argument("source", metavar="FROM", help="the URL of the store to leave; stop its workers first")
    parser.add_argument("target", metavar="TO", help="the URL of the new store, which must have no jobs")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument(
        "--wait-for-history", action="store_true", help="open the new store only when it has all finished jobs too"
    )
    mode.add_argument("--rollback", action="store_true", help="undo a move that is not complete; reopen the old store")
    add_confirmation_flags(parser)
    add_output_flags(parser)


def run(args: Namespace, out: Output) -> None:
    with open_move(without_driver(args.source), without_driver(args.target)) as move:
        facts: dict[str, object] = {"source": move.source.url, "target": move.target.url, "dry_run": args.dry_run}
        _refuse_other_store(move)
        if args.rollback:
            _roll_back(move, args, out)
            out.record(facts, list)
            return
        plan = move.plan(count_history=args.dry_run)
        facts |= asdict(plan)
        if args.dry_run or out.form == "text":
            out.record(facts, lambda: out.key_values(_plan_fields(move, plan)))
            out.flush()
        if plan.obstacles:
            raise Refused("\n".join(plan.obstacles))
        if not _confirm(move, plan, args, out):
            return
        _run_move(move, args, out)
        out.record(facts, list)
        out.info(f"the store has moved to {move.target.url}")
        if is_cluster(args.source):
            out.info("next: stop the old nodes, and remove their cluster.toml, which overrides the URL in relet.toml")


def _refuse_other_store(move: Move) -> None:
    """Raise SettingsError if the setting `copy_name` names another store than the one that would be moved."""
    if copy_name := Settings.load().copy_name:
        move.source.load()
        if move.source.version:
            with move.source.read() as tx:
                require_detached(copy_name, tx.origins())


def _confirm(move: Move, plan: Plan, args: Namespace, out: Output) -> bool:
    if move.source.record is not None:
        out.info("this move was started earlier" + ("; nothing was changed" if args.dry_run else ""))
        return not args.dry_run
    if plan.application_tables:
        out.info("warning: your own tables stay behind, so they can no longer share a transaction with a job")
    jobs = sum(plan.jobs.values()) - plan.jobs.get("finished", 0)
    return out.confirm(args, "move", f"{plural(jobs, 'unfinished job')} and the history, and close the old store", jobs)


def _run_move(move: Move, args: Namespace, out: Output) -> None:
    try:
        move.run(_ProgressPrinter(out), wait_for_history=args.wait_for_history)
    except StoreError as error:
        raise CommandError(Exit.UNREACHABLE, "relet move has stopped", str(error), _next_step(move)) from error
    except KeyboardInterrupt:
        raise CommandError(Exit.FORCED, "relet move was interrupted", _next_step(move)) from None


def _next_step(move: Move) -> str:
    if move.has_switched:
        return (
            "No job was lost. The move is complete, so it cannot be rolled back. Next: keep the old store, and run the "
            "same command again for the remaining steps, such as copying the history"
        )
    return "No job was lost. Next: run the same command again, or add --rollback to go on with the old store"


def _roll_back(move: Move, args: Namespace, out: Output) -> None:
    if problem := move.roll_back(dry_run=args.dry_run):
        out.info(f"warning: the target keeps its incomplete copy, and stays closed: {problem}")
    if args.dry_run:
        out.info(f"dry run: would reopen {move.source.url}; nothing was changed")
    else:
        out.info(f"the move is rolled back: {move.source.url} takes work again")


def _plan_fields(move: Move, plan: Plan) -> list[tuple[str, object]]:
    return [
        ("from", move.source.url),
        ("to", move.target.url),
        ("jobs", _list_counts(plan.jobs)),
        ("settings", _list_counts(plan.settings)),
        ("deleted in the target", _list_counts(plan.replaced)),
        ("your tables, not moved", ", ".join(plan.application_tables)),
    ]


def _list_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{name} {count:,}" for name, count in counts.items() if count)


class _ProgressPrinter:
    """Prints the progress of moving a store to another database: each stage, and a count every few seconds."""

    def __init__(self, out: Output) -> None:
        self._out = out
        self._clock = SystemClock()
        self._printed_at = self._clock.steady()

    def __call__(self, progress: Progress) -> None:
        is_due = self._clock.steady() - self._printed_at >= _PROGRESS_INTERVAL_US
        if text := _MILESTONES.get(progress.stage) or (is_due and _COUNTS.get(progress.stage)):
            self._out.info(text.format(done=progress.done, total=progress.total))
            self._printed_at = self._clock.steady()
