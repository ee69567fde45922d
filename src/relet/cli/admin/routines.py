"""The command `relet routines`, which manages periodic tasks that are declared in code.

`relet schedules` shares these subcommands with it: ls, show, history, upcoming, trigger, backfill, enable, disable,
pause, resume and delete.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator, Sequence
from functools import partial
from shlex import quote

from relet.cli.admin.selection import print_effects
from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands, add_confirmation_flags, add_limit_flag, positive_int
from relet.errors import Refused
from relet.job.stored_texts import BACKFILL_PREFIX
from relet.operations import schedules
from relet.operations.operation import Operation
from relet.records.formatting import ago, clock, parse_point_in_time, plural, to_epoch_us
from relet.records.record import compact, to_output
from relet.records.schedules import FiringInfo, RoutineStatus, ScheduleStatus
from relet.rules.schedules.schedule import ScheduleKind
from relet.store.port.page import MAX_PAGE_SIZE

DEFAULT_HISTORY_COUNT = 20
DEFAULT_BACKFILL_LIMIT = 1_000


def configure(parser: Parser) -> None:
    add_shared_subcommands(Subcommands(parser), ScheduleKind.ROUTINE)


def add_shared_subcommands(subcommands: Subcommands, kind: ScheduleKind) -> None:
    """Add the subcommands that `relet routines` and `relet schedules` have in common."""
    noun = kind.value
    ls = subcommands.add("ls", f"list {noun}s with their states", run_ls)
    show = subcommands.add("show", f"show one {noun}, with its last due times", run_show)
    history = subcommands.add(
        "history", f"list the due times of a {noun} with their results, newest first", run_history
    )
    for subparser in (show, history):
        add_limit_flag(subparser, "due times", DEFAULT_HISTORY_COUNT)
    history.add_argument("--before", metavar="TIME", help="only due times before this one (ISO 8601): the next page")
    upcoming = subcommands.add("upcoming", f"list the next due times of a {noun}", run_upcoming)
    upcoming.add_argument("--limit", type=positive_int, default=5, metavar="N", help="N due times (5)")
    trigger = subcommands.add("trigger", f"run a {noun} now", run_trigger)
    trigger.add_argument(
        "--force", action="store_true", help="even if it is disabled, is running, or waits for a dependency"
    )
    backfill = subcommands.add("backfill", "create runs for past due times that have none", run_backfill)
    for subparser in (show, history, upcoming, trigger, backfill):
        subparser.add_argument("name", help=f"name of a {noun}")
    backfill.add_argument("start", help="the first due time (ISO 8601)")
    backfill.add_argument("end", help="due times before this one (ISO 8601)")
    add_limit_flag(backfill, "runs", DEFAULT_BACKFILL_LIMIT)
    backfill.add_argument("--force", action="store_true", help="also for due times that are older than the history")
    add_confirmation_flags(backfill)
    changes = _add_change_subcommands(subcommands, noun, schedules.operations_for(kind))
    for subparser in (ls, show, history, upcoming, trigger, backfill, *changes):
        subparser.set_defaults(kind=kind)


def _add_change_subcommands(
    subcommands: Subcommands, noun: str, operations: schedules.ScheduleOperations
) -> list[Parser]:
    """Add the subcommands that change several periodic tasks at once, such as `pause`, and return their parsers."""
    enable = subcommands.add(
        "enable",
        f"enable {noun}s, and reset their count of failures",
        partial(_apply_to_all, "enabled", operations.enable),
    )
    disable = subcommands.add(
        "disable",
        f"start no runs of these {noun}s, not even triggered ones",
        partial(_apply_to_all, "disabled", operations.disable),
    )
    pause = subcommands.add(
        "pause", "start no scheduled runs; triggers still work", partial(_apply_to_all, "paused", operations.pause)
    )
    resume = subcommands.add("resume", "end a pause", partial(_apply_to_all, "resumed", operations.resume))
    delete = subcommands.add("delete", f"remove {noun}s, and cancel their queued runs", run_delete)
    for subparser in (disable, pause):
        subparser.add_argument("--reason", default="", help="a reason, which `relet why` shows")
    parsers = [enable, disable, pause, resume, delete]
    for subparser in parsers:
        subparser.add_argument("names", nargs="+", metavar="NAME", help=f"name of a {noun}")
    add_confirmation_flags(delete)
    return parsers


def run_ls(host: CommandHost, args: Namespace, out: Output) -> None:
    kind: ScheduleKind = args.kind
    rows = _list_all(host, kind)
    now = host.now
    empty = (
        "no worker has declared a routine"
        if kind is ScheduleKind.ROUTINE
        else "no schedules yet; for those in your code, see: relet routines ls"
    )
    out.records(f"{kind}s", rows, columns(now, kind.value), empty)


def _list_all(host: CommandHost, kind: ScheduleKind) -> Sequence[RoutineStatus]:
    if kind is ScheduleKind.ROUTINE:
        return host.perform(schedules.routines).routines
    return host.perform(schedules.schedules).schedules


def columns(now: int, noun: str = "routine") -> list[Column]:
    """Return the columns of a table of periodic tasks. `noun` is the title of the first column."""
    return [
        Column(noun, lambda routine: routine.name, flexible=True),
        Column("state", lambda routine: routine.state),
        Column("when", lambda routine: routine.rule or "when triggered", flexible=True),
        Column("next", lambda routine: _next_due_text(routine, now), right=True),
        Column("last run", lambda routine: ago(routine.last_run_at, now), right=True),
        Column("last success", lambda routine: ago(routine.last_success_at, now), right=True),
        Column("failures", lambda routine: routine.consecutive_failures or "", right=True),
        Column("note", _note, flexible=True, optional=True),
    ]


def _next_due_text(routine: RoutineStatus, now: int) -> str:
    """Format when a periodic task is next due: "in 3m", or "3m ago" if no worker has created the job yet."""
    due_at = routine.next_due_at or (routine.next_trial_at if routine.mode != "triggered" else None)
    return ago(due_at, now) + (" ago" if due_at is not None and to_epoch_us(due_at) <= now else "")


def _note(routine: RoutineStatus) -> str:
    """Explain why the periodic task is not running, for example who paused it and for what reason.

    The word "paused" or "disabled" is left out if the table's state column already shows it.
    """
    state = routine.state
    trial = "" if routine.next_trial_at is None else "; it resumes when a run succeeds"
    holds = {
        "disabled": (routine.disabled_by, routine.disable_reason),
        "paused": (routine.paused_by, routine.pause_reason),
    }
    for held, (by, reason) in holds.items():
        if by is not None:
            return ("" if state == held else f"{held} ") + f"by {by}" + (f": {reason}" if reason else "") + trial
    if state == "dormant":
        return "no worker of its queue declares it"
    if state == "unreadable":
        return "created by a newer version of Relet; only that version runs it"
    if routine.standing_by is not None and routine.standing_by < routine.standby:
        return f"{_standing_by(routine)} stand by"
    return f"waits for {', '.join(routine.waits_for)}" if state == "waiting" else ""


def _standing_by(routine: RoutineStatus) -> str:
    return "" if routine.standing_by is None else f"{routine.standing_by} of {routine.standby}"


def run_show(host: CommandHost, args: Namespace, out: Output) -> None:
    kind = args.kind
    operations = schedules.operations_for(args.kind)
    routine = host.perform(operations.show, name=args.name)
    now = host.now
    firings = host.perform(operations.history, name=args.name, limit=min(args.limit, MAX_PAGE_SIZE)).firings
    out.record({kind.value: routine, "history": firings}, lambda: _detail_lines(out, routine, firings, now))


def run_upcoming(host: CommandHost, args: Namespace, out: Output) -> None:
    upcoming = host.perform_with_args(schedules.operations_for(args.kind).upcoming)
    out.record(upcoming, lambda: map(clock, upcoming.due_times))
    if not upcoming.due_times:
        out.info("it has no due times")


def _detail_lines(out: Output, routine: RoutineStatus, firings: Sequence[FiringInfo], now: int) -> Iterator[str]:
    yield f"{out.style.bold(out.safe_line(routine.name))}  {routine.state}"
    yield from out.key_values(_detail_fields(routine, now))
    yield from out.section("due times", [_firing_line(firing) for firing in firings])


def _detail_fields(routine: RoutineStatus, now: int) -> list[tuple[str, object]]:
    return [
        ("task", routine.task),
        ("arguments", compact(to_output(routine)["args"]) if isinstance(routine, ScheduleStatus) else ""),
        ("when", routine.rule or "when triggered"),
        ("runs", f"{len(routine.running)} of {routine.replicas}" if routine.mode == "continuous" else ""),
        ("standing by", _standing_by(routine)),
        ("next", _next_due_text(routine, now)),
        ("waits for", ", ".join(routine.waits_for)),
        ("note", _note(routine) if routine.disabled_by or routine.paused_by else ""),
        ("successes", routine.successes),
        ("failures in a row", routine.consecutive_failures),
        ("last success", clock(routine.last_success_at)),
        ("last failure", clock(routine.last_failure_at)),
        ("last error", routine.last_error),
    ]


def _firing_outcome(firing: FiringInfo) -> str:
    return firing.outcome or "not finished" if firing.job_id else "skipped"


def _firing_line(firing: FiringInfo) -> str:
    return f"{clock(firing.due_at)}  {_firing_outcome(firing)}  {firing.job_id or ''}  {_cause(firing)}".rstrip()


def _cause(firing: FiringInfo) -> str:
    return firing.cause.replace(BACKFILL_PREFIX, "backfilled by ", 1)


def run_history(host: CommandHost, args: Namespace, out: Output) -> None:
    if args.before is not None:
        parse_point_in_time(args.before, host.now, name="--before", future=False)
    page = host.perform_with_args(schedules.operations_for(args.kind).history, limit=min(args.limit, MAX_PAGE_SIZE))
    columns = [
        Column("due", lambda firing: clock(firing.due_at)),
        Column("outcome", _firing_outcome),
        Column("job", lambda firing: firing.job_id or ""),
        Column("cause", _cause, flexible=True),
        Column("ended", lambda firing: clock(firing.ended_at), optional=True),
    ]
    out.page("history", page.firings, columns, "no due times yet", to_output(page)["next"])


def run_trigger(host: CommandHost, args: Namespace, out: Output) -> None:
    kind = args.kind
    operations = schedules.operations_for(args.kind)
    try:
        created = host.perform(operations.trigger, name=args.name, force=args.force)
    except schedules.NotTriggered as not_triggered_error:
        raise Refused(
            f"{not_triggered_error}{_trigger_advice(kind, host.perform(operations.show, name=args.name))}"
        ) from None
    record = {kind.value: created.name, "job_id": created.job_id}
    out.record(record, lambda: iter([f"{created.job_id}  {out.safe_line(created.name)}"]))


def _trigger_advice(kind: ScheduleKind, routine: RoutineStatus) -> str:
    """Return advice for the user after a request to run a periodic job immediately was refused."""
    command = f"relet {kind}s"
    name = quote(routine.name)
    if routine.mode == "continuous":
        return ""
    enable = "" if routine.enabled else f" Next: {command} enable {name}."
    return f"{enable} To run it anyway: {command} trigger {name} --force"


def run_backfill(host: CommandHost, args: Namespace, out: Output) -> None:
    backfill = schedules.operations_for(args.kind).backfill
    columns = [
        Column("job", lambda created: created["job_id"]),
        Column("due", lambda created: clock(created["due_at"])),
    ]
    due = host.perform_with_args(backfill, dry_run=True).due_times
    if due and not out.confirm(args, "create", f"{plural(len(due), 'run')} of {args.name}", len(due)):
        out.records(
            "jobs", [{"job_id": None, "due_at": due_at} for due_at in due], columns[1:], runs=len(due), dry_run=True
        )
        return
    created = host.perform_with_args(backfill) if due else None
    jobs = (
        [{"job_id": job, "due_at": due_at} for job, due_at in zip(created.jobs, created.due_times, strict=True)]
        if created
        else []
    )
    following = to_output(created)["next"] if created else None
    out.records("jobs", jobs, columns, "every due time in this range already has a run", runs=len(jobs), next=following)
    if following:
        out.info(f"created {plural(len(jobs), 'run')}; there may be more, starting at {following}")


def run_delete(host: CommandHost, args: Namespace, out: Output) -> None:
    kind = args.kind
    operations = schedules.operations_for(args.kind)
    rows = [host.perform(operations.show, name=name) for name in args.names]
    now = host.now
    pronoun = "its" if len(rows) == 1 else "their"
    description = f"{plural(len(rows), kind.value)} with {pronoun} history: {', '.join(args.names)}"
    if args.dry_run or not args.yes:
        for name in args.names:
            host.rehearse(operations.delete, name=name)
        print_effects(out, host.take_ledger())
    if not out.confirm(args, "delete", description, len(rows)):
        out.records(f"{kind}s", rows, columns(now, kind.value), "", dry_run=True)
        return
    for name in args.names:
        host.perform(operations.delete, name=name)
    out.records(f"{kind}s", rows, columns(now, kind.value), "")
    out.info(f"deleted {plural(len(rows), kind.value)}")
    print_effects(out, host.take_ledger())


def _apply_to_all(
    past_tense: str, operation: Operation[RoutineStatus], host: CommandHost, args: Namespace, out: Output
) -> None:
    """Run a command, such as pause, on each named periodic task. If any name is unknown, nothing is changed."""
    kind: ScheduleKind = args.kind
    for name in args.names:
        host.perform(schedules.operations_for(kind).show, name=name)
    results = [host.perform_traced(operation, name=name) for name in args.names]
    done = sum(trace.done or 0 for _, trace in results)
    out.records(f"{kind}s", [routine for routine, _ in results], columns(host.now, kind.value), "")
    out.info(f"{past_tense} {plural(done, kind.value)}" if done else f"nothing was changed: already {past_tense}")
