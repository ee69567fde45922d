"""`relet audit`: what people did, through whichever door."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser, count
from relet.cli.table import Column
from relet.operations import access
from relet.records.words import ago


def configure(parser: Parser) -> None:
    parser.uses_store(run)
    parser.add_argument("--who", metavar="NAME", help="only actions of this user")
    parser.add_argument("--act", metavar="ACT", help='only this action, such as "queues.pause"')
    parser.add_argument("--subject", metavar="NAME", help="only actions on this queue, job or other subject")
    parser.add_argument("--limit", type=count, default=50, help="how many (50, at most 1000)")
    parser.add_argument("--before", metavar="ID", help="only entries older than this one: the next page")


def run(at: CommandHost, args: Namespace, out: Output) -> None:
    asked = {name: getattr(args, name) for name in ("who", "act", "subject", "before", "limit")}
    now, found = at.now, at.do(access.audit, **asked)
    out.page("audit", found.audit, _columns(now), "no actions yet", found.next)


def _columns(now: int) -> list[Column]:
    return [
        Column("when", lambda one: ago(one.at, now), right=True),
        Column("who", lambda one: one.who, flexible=True),
        Column("via", lambda one: one.via, spare=True),
        Column("action", lambda one: one.act),
        Column("target", lambda one: one.subject, flexible=True),
        Column("changed", lambda one: "" if one.done is None else one.done, right=True),
        Column("outcome", lambda one: one.outcome or "not known", flexible=True),
        Column("reason", lambda one: one.reason, flexible=True, spare=True),
    ]
