"""`relet budgets`: list, show, set, lift (suspend) and remove budgets, which limit spending per period."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator

from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands, add_limit_flag
from relet.operations import budgets
from relet.operations.budgets import ShownBudget
from relet.records.costs import BudgetInfo
from relet.records.formatting import ago, clock
from relet.rules.costs.costs import money_text
from relet.store.port.page import page_size

DEFAULT_KEY_COUNT = 20


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    subcommands.add("ls", "list budgets with their spending", run_ls)
    show = subcommands.add("show", "show one budget, with its tenants", run_show)
    show.add_argument("--after", metavar="KEY", help="start after this key: the next page")
    add_limit_flag(show, "keys", DEFAULT_KEY_COUNT, flag="--keys")
    change = subcommands.add("set", "change or create a budget; omitted options stay as they are", run_set)
    lift = subcommands.add("lift", "let jobs run again for the rest of an exceeded budget's period", run_lift)
    lift.add_argument("--key", default="", metavar="KEY", help="the tenant, for a budget with --per tenant")
    forget = subcommands.add("forget", "go back to the budget in the code, or else remove it", run_forget)
    for subparser in (show, change, lift, forget):
        subparser.add_argument("name", help="name of a budget")
    _configure_set(change)


def _configure_set(parser: Parser) -> None:
    parser.add_argument("amount", nargs="?", help='"20 USD/day": an amount for an hour, day, week or month, in UTC')
    for name in ("queue", "task", "model", "customer", "tenant"):
        parser.add_argument(f"--{name}", metavar="NAME", help=f"count only the costs of this {name}")
    parser.add_argument(
        "--per", choices=("customer", "tenant", ""), help="apply the amount to each customer separately"
    )
    parser.add_argument(
        "--closes", action="append", metavar="QUEUE", help="a queue to stop when it is used up (default: --queue)"
    )
    parser.add_argument("--limit", metavar="NAME", help="also pause this shared limit; with --per, the tenant's key")
    parser.add_argument("--warn", metavar="SHARE", help="warn when this fraction is spent (0.8)")
    parser.add_argument("--on-exceeded", choices=("pause", "reject"), help="pause queues, or refuse new jobs in them")


def run_ls(host: CommandHost, _args: Namespace, out: Output) -> None:
    rows = host.perform(budgets.ls).budgets
    out.records("budgets", rows, _columns(host.now), "no budgets yet: no worker has declared one, and none was set")
    for budget in rows:
        if budget.warning:
            out.info(f"budget {budget.name}: {budget.warning}")


def _columns(now: int) -> list[Column]:
    return [
        Column("budget", lambda budget: budget.name, flexible=True),
        Column("amount", lambda budget: budget.rule),
        Column("spent", lambda budget: "see show" if budget.per else _spent(budget), right=True),
        Column("state", lambda budget: "" if budget.per else budget.state),
        Column("ends", lambda budget: ago(budget.until, now), right=True),
        Column("closes", _blocked_targets, flexible=True, optional=True),
    ]


def _spent(budget: BudgetInfo) -> str:
    return money_text(budget.spent, budget.unit)


def _blocked_targets(budget: BudgetInfo) -> str:
    words = [f"limit {budget.limit}"] if budget.limit else []
    return ", ".join([*budget.closes, *words])


def run_show(host: CommandHost, args: Namespace, out: Output) -> None:
    _print_budget(out, host, args.name, args.after, page_size(args.keys))


def _print_budget(
    out: Output, host: CommandHost, name: str, after: str | None = None, keys: int = DEFAULT_KEY_COUNT
) -> None:
    details = host.perform(budgets.show, name=name, after=after, limit=keys)
    now = host.now
    out.record({"budget": details.budget, "keys": details.keys}, lambda: _detail_lines(out, details, now))


def _detail_lines(out: Output, details: ShownBudget, now: int) -> Iterator[str]:
    budget = details.budget
    yield f"{out.style.bold(out.safe_line(budget.name))}  {budget.rule}"
    filters = {"queue": budget.queue, "task": budget.task, "model": budget.model, "tenant": budget.tenant}
    yield from out.key_values(
        [
            ("counts", ", ".join(f"{name} {value}" for name, value in filters.items() if value) or "everything"),
            ("closes", f"{_blocked_targets(budget)} ({budget.on_exceeded})"),
            ("warns at", f"{budget.warn * 100:f} %"),
            ("spent", "" if budget.per else f"{_spent(budget)}, {budget.state}"),
            ("warning", budget.warning),
            ("ends", f"{clock(budget.until)} ({ago(budget.until, now)})"),
            ("changed", f"{clock(budget.changed_at)} by {budget.changed_by} ({budget.origin})"),
        ]
    )
    yield from out.section("tenants", [_tenant_line(tenant) for tenant in details.keys])


def _tenant_line(tenant: BudgetInfo) -> str:
    return ", ".join(filter(None, (f"{tenant.key}  {_spent(tenant)}", tenant.state, tenant.warning)))


def run_set(host: CommandHost, args: Namespace, out: Output) -> None:
    host.perform_with_args(budgets.change)
    _print_budget(out, host, args.name)


def run_lift(host: CommandHost, args: Namespace, out: Output) -> None:
    budget, audit = host.perform_traced(budgets.lift)
    _print_budget(out, host, args.name)
    label = f"budget {args.name}{f' of {args.key}' if args.key else ''}"
    if audit.done:
        out.info(f"lifted {label} until its window ends")
    elif budget.per and not args.key:
        out.info(f"{label} applies to each tenant separately, so nothing was lifted. Name the tenant with --key.")
    else:
        out.info(f"{label} is not blocking anything")


def run_forget(host: CommandHost, args: Namespace, out: Output) -> None:
    host.perform(budgets.forget, name=args.name)
    kept = host.store.insights.budget(args.name)
    out.info(f"removed budget {args.name}" if kept is None else f"budget {args.name} is {kept.rule}, as in the code")
