"""`relet costs`: show the total cost and usage of jobs, grouped by task, model, tenant or time."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser
from relet.operations import costs
from relet.records.costs import GROUP_FIELDS, TIME_GROUPS, Cost
from relet.rules.costs.costs import money_text


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument(
        "--by",
        default="task",
        metavar="NAMES",
        help=f'group by: {", ".join((*GROUP_FIELDS, *TIME_GROUPS))}; "" for totals (task)',
    )
    parser.add_argument("--since", default="30d", metavar="WHEN", help='"30d" ago (the default), or an ISO 8601 time')
    parser.add_argument("--until", metavar="WHEN", help="the end of the period (now)")
    for name in ("task", "queue", "model", "customer", "tenant"):
        parser.add_argument(f"--{name}", default="", metavar="NAME", help=f"only costs of this {name}")


def run(host: CommandHost, args: Namespace, out: Output) -> None:
    by = [name.strip() for name in args.by.split(",") if name.strip()]
    rows = host.perform_with_args(costs.add_up, by=by).costs
    out.records("costs", rows, _columns(by), "no costs yet: record them with ctx.cost(), ctx.llm() or ctx.usage()")


def _columns(by: list[str]) -> list[Column]:
    time_columns = [
        Column(name, lambda cost, name=name: _format_period(cost, name)) for name in TIME_GROUPS if name in by
    ]
    name_columns = [
        Column(name, lambda cost, name=name: getattr(cost, name) or "-", flexible=True)
        for name in GROUP_FIELDS
        if name in by
    ]
    return [*time_columns, *name_columns, Column("amount", lambda cost: money_text(cost.amount, cost.unit), right=True)]


def _format_period(cost: Cost, name: str) -> str:
    return "" if cost.at is None else cost.at.strftime("%Y-%m-%d" if name == "day" else "%Y-%m-%dT%HZ")
