"""`relet flows`: list and watch flows, emit their events, skip their sleeps, and check them against new code."""

from __future__ import annotations

from argparse import Namespace
from typing import Any

from relet.cli.admin import flows_check, flows_watch
from relet.cli.admin.flags import add_search_filter, add_task_filter
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser, Subcommands, positive_int
from relet.cli.table import Column
from relet.codec import parse_json
from relet.errors import PayloadError, UsageError
from relet.job.state import State
from relet.operations import flows
from relet.operations.short_ids import resolve_job_id
from relet.records.flows import FlowInfo
from relet.records.formatting import ago, plural


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    ls = subcommands.add("ls", "list active and dead flows, with what each waits for", run_ls)
    add_task_filter(ls, "flows")
    add_search_filter(ls, "flows")
    ls.add_argument("--waiting-for", metavar="EVENT", help="only flows that wait for this event; * matches any text")
    ls.add_argument("--all", action="store_true", help="also flows that succeeded or were cancelled")
    ls.add_argument("--limit", type=positive_int, default=50, metavar="N", help="at most N flows (50)")
    ls.add_argument("--before", metavar="ID", help="only flows older than this one: the next page")
    watch = subcommands.add("watch", "follow the steps of a flow until it has finished").set_store_handler(
        flows_watch.run
    )
    watch.add_argument("id", help="job id, or its first or last digits")
    watch.add_argument("--once", action="store_true", help="draw the timeline once, and exit")
    emit = subcommands.add("emit", "emit an event to the flows that wait for it", run_emit)
    emit.add_argument("event", help="the event's name")
    emit.add_argument("value", nargs="?", default="true", help="JSON, or - to read it from stdin (true)")
    skip = subcommands.add("skip", "end a flow's sleep now, or let its wait for an event time out now", run_skip)
    skip.add_argument("id", help="job id, or its first or last digits")
    skip.add_argument("step", help="the sleep or the event, as `flows ls` shows it, such as 'sleep[reminder]'")
    check = subcommands.add("check", "check that unfinished flows can continue with this code; exit status 6 if not")
    check.set_store_handler(flows_check.run).add_argument("--task", help="only flows of this task")


def run_ls(host: CommandHost, args: Namespace, out: Output) -> None:
    now = host.now
    before = resolve_job_id(host.store, args.before) if args.before else None
    filters = {"task": args.task, "search": args.search, "waiting_for": args.waiting_for, "finished": args.all}
    rows = host.collect_pages(flows.ls, lambda page: page.flows, before=before, limit=args.limit, **filters)
    cursor = rows[-1].id if len(rows) == args.limit else None
    has_versions = any(flow.version > 1 for flow in rows)
    columns = [
        Column("id", lambda flow: flow.id),
        Column("task", lambda flow: flow.task, flexible=True),
        *([Column("version", lambda flow: str(flow.version), right=True)] if has_versions else []),
        Column("state", lambda flow: flow.state, state=True),
        Column("age", lambda flow: ago(flow.created_at, now), right=True, optional=True),
        Column("at", _position_text, flexible=True),
    ]
    out.page("flows", rows, columns, "no flows match", cursor)


def _position_text(flow: FlowInfo) -> str:
    if flow.state.ended and flow.undo_state:
        return "not undone" if flow.undo_state is State.WAITING else f"undo job {flow.undo_state}"
    return "; ".join(f"{step.label} {step.detail}".strip() for step in flow.open_steps)


def run_emit(host: CommandHost, args: Namespace, out: Output) -> None:
    value = flows.to_event_value(args.event, _parse_value(args.value, out))
    result = host.perform(flows.emit, event=args.event, value=value)
    out.record(result, lambda: [f"delivered to {plural(result.answered, 'waiting flow')}"])
    if not result.answered:
        out.info("the event is kept for existing flows that wait for it later; to list waiting flows: relet flows ls")


def run_skip(host: CommandHost, args: Namespace, out: Output) -> None:
    skipped = host.perform(flows.skip, id=resolve_job_id(host.store, args.id), step=args.step)
    out.record(skipped, lambda: [out.safe_line(f"skipped {skipped.step}")])


def _parse_value(text: str, out: Output) -> Any:
    try:
        return parse_json(getattr(out.stdin, "buffer", out.stdin).read() if text == "-" else text, "the value")
    except PayloadError as invalid_json_error:
        raise UsageError(
            f"{invalid_json_error} Examples of JSON values: false, '\"some text\"', '{{\"approved\": true}}'."
        ) from None
