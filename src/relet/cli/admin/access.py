"""`relet tokens` manages the access tokens of the HTTP API and the dashboard. `relet audit` shows the audit log."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands, positive_int
from relet.operations import access
from relet.operations.visitor import Role
from relet.records.access import TokenInfo
from relet.records.formatting import ago


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    subcommands.add("ls", "list tokens", run_ls)
    add = subcommands.add("add", "create a token and print it; it is never shown again", run_add)
    add.add_argument("name", help="the program or person that will use it")
    roles = [role.word for role in Role]
    add.add_argument(
        "--role",
        choices=roles,
        default="viewer",
        help="viewer can read, operator can also change, admin also manages tokens, webhooks and keys",
    )
    add.add_argument(
        "--scope",
        action="append",
        metavar="PATTERN",
        help='the operations that it allows, such as "jobs.*" or "dead.list"; may be repeated (all)',
    )
    add.add_argument("--lasts", default="90d", metavar="DURATION", help='how long it is valid (90d), or "forever"')
    revoke = subcommands.add("revoke", "revoke tokens, and sign out the sessions that use them", run_revoke)
    revoke.add_argument("ids", nargs="+", metavar="ID", help="token ids; if one starts with -, put -- before the ids")


def run_ls(host: CommandHost, _args: Namespace, out: Output) -> None:
    tokens = host.perform(access.ls).tokens
    out.records("tokens", tokens, columns(host.now), "there are no tokens; create one: relet tokens add NAME")


def columns(now: int) -> list[Column]:

    def validity(token: TokenInfo) -> str:
        if token.revoked_at:
            return f"revoked by {token.revoked_by}"
        return f"until {token.expires_at:%Y-%m-%d}" if token.expires_at else "forever"

    return [
        Column("id", lambda token: token.id),
        Column("name", lambda token: token.name, flexible=True),
        Column("role", lambda token: token.role),
        Column("scopes", lambda token: ", ".join(token.scopes), flexible=True),
        Column("valid", validity, flexible=True),
        Column("used", lambda token: f"{ago(token.used_at, now)} ago" if token.used_at else "never", right=True),
        Column("created by", lambda token: token.created_by, flexible=True, optional=True),
    ]


def run_add(host: CommandHost, args: Namespace, out: Output) -> None:
    host.creates_store = True
    created = host.perform_with_args(access.add, scopes=args.scope)
    out.record(created, lambda: [created.token])
    out.info(f"created token {created.id} for {args.name} ({args.role}); save it now, it is not shown again")


def run_revoke(host: CommandHost, args: Namespace, out: Output) -> None:
    for token_id in args.ids:
        host.perform(access.revoke, id=token_id)
        out.info(f"revoked {token_id}")


def configure_audit(parser: Parser) -> None:
    parser.set_store_handler(run_audit)
    parser.add_argument("--who", metavar="NAME", help="only actions of this user")
    parser.add_argument("--act", metavar="ACT", help='only this action, such as "queues.pause"')
    parser.add_argument("--subject", metavar="NAME", help="only actions on this queue, job or other subject")
    parser.add_argument("--limit", type=positive_int, default=50, help="list at most this many (50, up to 1000)")
    parser.add_argument("--before", metavar="ID", help="only entries older than this one: the next page")


def run_audit(host: CommandHost, _args: Namespace, out: Output) -> None:
    now = host.now
    page = host.perform_with_args(access.audit)
    columns = [
        Column("when", lambda entry: ago(entry.at, now), right=True),
        Column("who", lambda entry: entry.who, flexible=True),
        Column("via", lambda entry: entry.via, optional=True),
        Column("action", lambda entry: entry.act),
        Column("target", lambda entry: entry.subject, flexible=True),
        Column("changed", lambda entry: "" if entry.done is None else entry.done, right=True),
        Column("outcome", lambda entry: entry.outcome or "unknown", flexible=True),
        Column("reason", lambda entry: entry.reason, flexible=True, optional=True),
    ]
    out.page("audit", page.audit, columns, "no actions yet", page.next)
