"""`relet views`: list, save and delete the dashboard's saved searches."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands
from relet.operations import views


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    subcommands.add("ls", "list saved views", run_ls)
    save = subcommands.add("save", "save a query under a name, or replace it", run_save)
    rm = subcommands.add("rm", "delete a saved view", run_rm)
    for subparser in (save, rm):
        subparser.add_argument("name", help="the name of the view")
    save.add_argument("query", help='as in the search bar: "state:dead customer:acme"')


def run_ls(host: CommandHost, _args: Namespace, out: Output) -> None:
    _print_views(host, out)


def run_save(host: CommandHost, args: Namespace, out: Output) -> None:
    host.perform(views.save, name=args.name, query=args.query)
    _print_views(host, out)


def run_rm(host: CommandHost, args: Namespace, out: Output) -> None:
    host.perform(views.delete, name=args.name)
    _print_views(host, out)


def _print_views(host: CommandHost, out: Output) -> None:
    columns = [Column("name", lambda view: view.name), Column("query", lambda view: view.query, flexible=True)]
    out.records("views", host.perform(views.ls).views, columns, "no saved views yet")
