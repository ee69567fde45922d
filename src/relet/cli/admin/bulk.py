"""`relet bulk`: start, follow, stop and undo actions on all jobs that match a filter."""

from __future__ import annotations

from argparse import Namespace
from typing import get_args

from relet.cli.admin.selection import (
    add_dependents_flag,
    add_flow_flags,
    add_job_filter,
    add_selection_arguments,
    flow_choice,
    job_filter_values,
    nothing_matches,
    print_effects,
)
from relet.cli.exits import Exit
from relet.cli.host import CommandHost
from relet.cli.output import TYPED_CONFIRMATION_THRESHOLD, Column, Output
from relet.cli.parser import Parser, Subcommands, positive_int
from relet.formats.textsafe import clip
from relet.operations import bulk_actions
from relet.operations.bulk_steps import step
from relet.operations.confirmed import MAX_CONFIRMED_JOBS, Confirmed
from relet.operations.short_ids import resolve_job_id
from relet.operations.verbs import VERBS, BulkVerb
from relet.records.admin import BulkAction
from relet.records.effects import count
from relet.records.formatting import ago, plural
from relet.records.record import compact, to_output
from relet.runtime.clock import SECOND, pause
from relet.store.db.ledger import Effect


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    ls = subcommands.add("ls", "list bulk actions, newest first", run_ls)
    ls.add_argument("--limit", type=positive_int, default=20, help="list at most this many (20)")
    start = subcommands.add(
        "start", "change all jobs that match; if the command is interrupted, workers finish the action", run_start
    )
    start.add_argument("action", choices=get_args(BulkVerb), help="the action to apply")
    start.add_argument("--due", metavar="WHEN", help='for snooze: "2h" from now on, an ISO 8601 time, or now')
    start.add_argument("--priority", help="for prioritize: low, normal, high, critical, or a number")
    start.add_argument("--note", default="", help="a reason, kept with the action")
    add_dependents_flag(start)
    add_flow_flags(start)
    add_selection_arguments(start, add_job_filter)
    show = subcommands.add("show", "show the progress of an action, and why jobs were skipped", run_show)
    stop = subcommands.add("stop", "stop an action; the changes made so far stay", run_stop)
    undo = subcommands.add("undo", "undo an action; cancelled jobs come back as copies", run_undo)
    for subparser in (show, stop, undo):
        subparser.add_argument("id", help="the action's id, from `relet bulk ls`")


def run_ls(host: CommandHost, args: Namespace, out: Output) -> None:
    actions = host.perform(bulk_actions.ls, limit=args.limit).actions
    now = host.now
    columns = [
        Column("id", lambda action: action.id),
        Column("age", lambda action: ago(action.created_at, now), right=True),
        Column("progress", _progress_text),
        Column("by", lambda action: action.created_by, flexible=True, optional=True),
        Column("query", lambda action: compact(to_output(action)["query"]), flexible=True),
    ]
    out.records("actions", actions, columns, "no bulk actions yet")


def run_start(host: CommandHost, args: Namespace, out: Output) -> int:
    ids = [resolve_job_id(host.store, text) for text in args.ids] or None
    inputs = {
        "verb": args.action,
        "ids": ids,
        **job_filter_values(args, "all", "due", "priority", "note", "dependents"),
        **flow_choice(args),
    }
    preview = host.perform(bulk_actions.preview, **inputs)
    if not (preview.matched or preview.more):
        raise nothing_matches("job")
    for job in preview.examples:
        out.info(f"for example {job.id} {job.task} {clip(compact(to_output(job)['args']), 120)}")
    ledger = host.take_ledger()
    print_effects(out, ledger, is_preview=args.dry_run or not args.yes, with_refusals=True)
    changing = preview.matched - preview.skipped
    description = f"{'at least ' if preview.more else ''}{plural(changing, 'job')}"
    if not out.confirm(args, args.action, description, TYPED_CONFIRMATION_THRESHOLD + 1 if preview.more else changing):
        out.record(preview, lambda: [description])
        return Exit.OK
    confirmed = None if args.yes or preview.more or changing > MAX_CONFIRMED_JOBS else Confirmed.of(ledger.previewed)
    action, _ = host.perform_bulk(bulk_actions.start, confirmed, **inputs, as_of=preview.at.isoformat())
    return _run_to_completion(host, out, action, count(ledger, Effect.JOB_SPARED) if args.spare_flows else 0)


def run_show(host: CommandHost, args: Namespace, out: Output) -> None:
    _print_action(host, out, host.perform(bulk_actions.show, id=args.id))


def run_stop(host: CommandHost, args: Namespace, out: Output) -> None:
    _print_action(host, out, host.perform(bulk_actions.stop, id=args.id))


def run_undo(host: CommandHost, args: Namespace, out: Output) -> int:
    status = _run_to_completion(host, out, host.perform(bulk_actions.undo, id=args.id))
    if host.perform(bulk_actions.show, id=args.id).state != "stopped":
        return status
    for job in host.perform(bulk_actions.jobs, id=args.id, limit=1).jobs:
        out.info(f"the undo stopped at {job.id}: {to_output(job)['why']}")
    return Exit.REFUSED


def _run_to_completion(host: CommandHost, out: Output, action: BulkAction, spared: int = 0) -> int:
    """Run the bulk action chunk by chunk, printing progress every second, and return the exit status.

    `spared` is the number of jobs that the user expects to be skipped.
    """
    while action.ended_at is None:
        out.info(f"{action.id} {_progress_text(action)}")
        until = host.clock.steady() + SECOND
        while host.clock.steady() < until and action.id.bytes in host.store.insights.open_bulk_actions():
            if not step(host.store, action.id.bytes, host.ids):
                pause(SECOND // 10)  # A worker is processing the current chunk of jobs, so wait for it.
        action = host.perform(bulk_actions.show, id=str(action.id))
    _print_action(host, out, action)
    unchanged = action.kept if action.state == "undone" else action.selected - action.done
    return Exit.REFUSED if unchanged > spared else Exit.OK


def _print_action(host: CommandHost, out: Output, action: BulkAction) -> None:
    out.record(action, lambda: [f"{action.id} {_progress_text(action)}"])
    for outcome, word in (("skipped", "skipped"), ("kept", "not undone")):
        for job in host.perform(bulk_actions.jobs, id=str(action.id), outcome=outcome, limit=10).jobs:
            out.info(f"{word} {job.id}: {to_output(job)['why']}")
    if action.undoable:
        out.info(f"to undo it: relet bulk undo {action.id}")


def _progress_text(action: BulkAction) -> str:
    counts = {"skipped": action.skipped, "undone": action.undone, "not undone": action.kept}
    rest = (f", {number:,} {word}" for word, number in counts.items() if number)
    return (
        f"{action.state}: {action.done:,} of {plural(action.selected, 'job')} {VERBS[action.verb].past}{''.join(rest)}"
    )
