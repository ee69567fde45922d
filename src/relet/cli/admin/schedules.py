"""`relet schedules`: add and change schedules at run time. The other subcommands are shared with `relet routines`."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.admin.enqueue import BY_NAME_HELP, add_queue_flags, find_optional_app, parse_task_call
from relet.cli.admin.routines import add_shared_subcommands, columns
from relet.cli.arguments import add_task_arguments
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser, Subcommands, positive_int
from relet.errors import UsageError
from relet.operations import schedules
from relet.rules.schedules.schedule import ScheduleKind


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    upsert = subcommands.add("upsert", "add a schedule, or replace its rule and call", run_upsert)
    upsert.add_argument("name", help="the schedule's name")
    add_task_arguments(upsert)
    when = upsert.add_mutually_exclusive_group(required=True)
    when.add_argument("--every", metavar="DURATION", help="time between due times; the first is now")
    when.add_argument("--cron", metavar="EXPRESSION", help='five fields, such as "30 9 * * mon-fri"')
    upsert.add_argument("--tz", metavar="ZONE", help="the zone of --cron, such as Europe/Oslo (UTC)")
    upsert.add_argument(
        "--catchup", metavar="HOW", help="which missed due times to run: skip, latest or a number (latest)"
    )
    upsert.add_argument(
        "--overlap", choices=("skip", "queue", "allow"), help="what to do if the previous run has not finished (skip)"
    )
    upsert.add_argument("--jitter", metavar="DURATION", help="delay each run by up to this long")
    upsert.add_argument(
        "--depends-on",
        action="append",
        metavar="NAME",
        help="wait for this schedule or routine to succeed first; may be repeated",
    )
    upsert.add_argument(
        "--max-consecutive-failures",
        type=positive_int,
        metavar="N",
        help="disable it after N dead runs in a row (never)",
    )
    upsert.add_argument("--disabled", action="store_true", help="save the schedule as disabled")
    add_queue_flags(upsert)
    upsert.add_argument("--by-name", action="store_true", help=BY_NAME_HELP)
    add_shared_subcommands(subcommands, ScheduleKind.SCHEDULE)


def run_upsert(host: CommandHost, args: Namespace, out: Output) -> None:
    from relet.app import App

    app, settings = find_optional_app(args, out)
    inputs = parse_task_call(app, args, out) | {"enabled": False if args.disabled else None}
    inputs["catchup"] = None if args.catchup is None else _parse_catchup(args.catchup)
    host.use_app(app or App(settings=settings))
    schedule, trace = host.perform_traced(schedules.put, **inputs)
    out.records("schedules", [schedule], columns(host.now, "schedule"), "", changed=bool(trace.done))
    message = f"{'added' if trace.was is None else 'changed'} {schedule.name}"
    out.info(message if trace.done else "nothing was changed: the schedule is already up to date")


def _parse_catchup(text: str) -> str | int:
    if text in ("skip", "latest"):
        return text
    if not text.isdecimal() or len(text) > 6:
        raise UsageError(
            f"--catchup: {text!r} is not valid. Use skip, latest, or the number of missed runs to make up."
        )
    return int(text)
