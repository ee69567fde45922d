"""`relet views`: the saved views of the dashboard."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.exits import Exit
from relet.cli.host import CommandHost, host
from relet.cli.output import Output
from relet.cli.parser import Parser, Verbs, add_output_flags, add_store_flags
from relet.cli.table import Column
from relet.operations import views


def configure(parser: Parser) -> None:
    verbs = Verbs(parser)
    ls = verbs.add("ls", "list saved views").runs(run_ls)
    save = verbs.add("save", "save a query under a name, or replace it").runs(run_save)
    rm = verbs.add("rm", "delete a saved view").runs(run_rm)
    for verb in (save, rm):
        verb.add_argument("name", help="the name of the view")
    save.add_argument("query", help='as in the search bar: "state:dead customer:acme"')
    for verb in (ls, save, rm):
        add_store_flags(verb)
        add_output_flags(verb)


def run_ls(args: Namespace, out: Output) -> int:
    with host(args, out) as at:
        return _tell(at, out)


def run_save(args: Namespace, out: Output) -> int:
    with host(args, out) as at:
        at.do(views.save, name=args.name, query=args.query)
        return _tell(at, out)


def run_rm(args: Namespace, out: Output) -> int:
    with host(args, out) as at:
        at.do(views.delete, name=args.name)
        return _tell(at, out)


def _tell(at: CommandHost, out: Output) -> int:
    columns = [Column("name", lambda one: one.name), Column("query", lambda one: one.query, flexible=True)]
    out.records("views", at.do(views.ls).views, columns, "no saved views yet")
    return Exit.OK
