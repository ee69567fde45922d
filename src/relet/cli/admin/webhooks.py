"""`relet webhooks`: manage the endpoints that are notified of events, and inspect their deliveries."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator
from functools import partial

from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands
from relet.operations import webhooks
from relet.operations.operation import Operation
from relet.operations.webhooks import ShownDelivery
from relet.records.formatting import ago, clock, plural
from relet.records.record import to_output
from relet.records.webhooks import Delivery, WebhookInfo
from relet.rules.webhooks.webhook import DELIVERY_STATES, EVENTS
from relet.store.port.page import page_size


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    take_name = [
        subcommands.add("show", "show one webhook", run_show),
        subcommands.add("test", "send a webhook.test message", run_test),
        subcommands.add(
            "enable", "send new events to a webhook again", partial(_set_enabled, "enabled", webhooks.enable)
        ),
    ]
    disables = partial(_set_enabled, "disabled", webhooks.disable)
    disable = subcommands.add("disable", "stop sending to a webhook, and drop its unsent messages", disables)
    disable.add_argument("--reason", default="", help="a reason, kept with the webhook")
    rotate = subcommands.add("rotate", "replace the signing secret; the new one is shown once", run_rotate)
    rotate.add_argument("--keep", default="1d", metavar="DURATION", help="how long the old secret also signs (1d)")
    remove = subcommands.add("rm", "delete a webhook, and drop its unsent messages", run_rm)
    take_name += [disable, rotate, remove]
    for subparser in take_name:
        subparser.add_argument("name", help="name of a webhook")
    subcommands.add("ls", "list webhooks", run_ls)
    _configure_add(subcommands)
    _configure_deliveries(subcommands)


def _configure_add(subcommands: Subcommands) -> None:
    add = subcommands.add("add", "add a webhook, or change its address and events", run_add)
    add.add_argument("address", help="the endpoint's URL: https://…")
    add.add_argument("-e", "--event", dest="events", action="append", required=True, help=f"{', '.join(EVENTS)}, or *")
    add.add_argument("--name", help="the webhook's name (default: the URL's host name)")
    add.add_argument("--queue", dest="queues", action="append", default=[], help="only events of jobs of this queue")
    add.add_argument("--task", dest="tasks", action="append", default=[], help="only events of jobs of this task")
    add.add_argument("--format", choices=("standard", "cloudevents"), default="standard")


def _configure_deliveries(subcommands: Subcommands) -> None:
    ls = subcommands.add("deliveries", "list messages, or show one with its attempts", run_deliveries)
    ls.add_argument("id", nargs="?", help="the id of a message to show")
    ls.add_argument("--webhook", default="", help="only messages to this webhook")
    ls.add_argument("--state", default="", choices=DELIVERY_STATES)
    ls.add_argument("--limit", type=int, default=50, help="list at most this many (50)")
    again = subcommands.add("redeliver", "send messages again, unchanged", run_redeliver)
    again.add_argument("ids", nargs="+", metavar="ID", help="messages")


def run_ls(host: CommandHost, _args: Namespace, out: Output) -> None:
    hooks = host.perform(webhooks.ls).webhooks
    out.records("webhooks", hooks, _columns(host.now), "no webhooks yet; add one: relet webhooks add URL -e EVENT")


def _columns(now: int) -> list[Column]:
    return [
        Column("webhook", lambda hook: hook.name, flexible=True),
        Column("state", lambda hook: "active" if hook.active else "disabled"),
        Column("events", lambda hook: " ".join(hook.events), flexible=True),
        Column("delivered", lambda hook: ago(hook.delivered_at, now), right=True),
        Column("failures", lambda hook: hook.failures or "", right=True),
        Column("why", lambda hook: hook.disable_reason or hook.last_error or "", flexible=True, optional=True),
    ]


def run_show(host: CommandHost, args: Namespace, out: Output) -> None:
    hook = host.perform(webhooks.show, name=args.name)
    out.record(hook, lambda: _detail_lines(out, hook))


def _detail_lines(out: Output, hook: WebhookInfo) -> Iterator[str]:
    yield f"{out.style.bold(out.safe_line(hook.name))}  {'active' if hook.active else 'disabled'}"
    yield from out.key_values(
        [
            ("address", hook.url),
            ("events", ", ".join(hook.events)),
            ("queues", ", ".join(hook.queues)),
            ("tasks", ", ".join(hook.tasks)),
            ("format", hook.format),
            ("disabled", _disabled(hook)),
            ("failures in a row", hook.failures or ""),
            ("failing since", clock(hook.failing_since)),
            ("last error", hook.last_error or ""),
            ("last delivery", clock(hook.delivered_at)),
            ("changed", f"{clock(hook.changed_at)} by {hook.changed_by}"),
        ]
    )


def _disabled(hook: WebhookInfo) -> str:
    if hook.disabled_at is None:
        return ""
    return f"{clock(hook.disabled_at)} by {hook.disabled_by}: {hook.disable_reason}".removesuffix(": ")


def run_add(host: CommandHost, args: Namespace, out: Output) -> None:
    result = host.perform_with_args(
        webhooks.put, name=args.name or webhooks.default_name(host.store, args.address), url=args.address
    )
    _print_with_secret(out, result.webhook, result.secret)


def run_rotate(host: CommandHost, _args: Namespace, out: Output) -> None:
    result = host.perform_with_args(webhooks.rotate)
    _print_with_secret(out, host.perform_with_args(webhooks.show), result.secret)


def _print_with_secret(out: Output, hook: WebhookInfo, secret: str | None) -> None:
    """Print a webhook with its new signing secret, if any. The secret goes to stdout, and is never shown again."""
    out.record({"webhook": hook, "secret": secret}, lambda: iter([secret] if secret else []))
    done = "signs with this secret, which is not shown again" if secret else "was updated; its secret is unchanged"
    out.info(f"webhook {hook.name} {done}")


def run_test(host: CommandHost, args: Namespace, out: Output) -> None:
    sent = host.perform(webhooks.delivery, id=host.perform(webhooks.test, name=args.name).delivery).delivery
    out.records("deliveries", [sent], _delivery_columns(host.now), "")
    out.info(f"to check the delivery: relet webhooks deliveries {sent.id}")


def _set_enabled(
    past_tense: str, operation: Operation[WebhookInfo], host: CommandHost, args: Namespace, out: Output
) -> None:
    hook, trace = host.perform_traced(operation)
    out.records("webhooks", [hook], _columns(host.now), "")
    out.info(f"{past_tense} webhook {args.name}" if trace.done else f"webhook {args.name} was already {past_tense}")


def run_rm(host: CommandHost, args: Namespace, out: Output) -> None:
    hook = host.perform(webhooks.delete, name=args.name)
    now = host.now
    out.records("webhooks", [hook], _columns(now), "")
    out.info(f"removed webhook {args.name}")


def run_deliveries(host: CommandHost, args: Namespace, out: Output) -> None:
    if args.id:
        _print_delivery(out, host.perform_with_args(webhooks.delivery))
        return
    sent = host.perform_with_args(webhooks.deliveries, limit=page_size(args.limit)).deliveries
    out.records("deliveries", sent, _delivery_columns(host.now), "nothing was sent")


def _delivery_columns(now: int) -> list[Column]:
    return [
        Column("message", lambda sent: sent.id),
        Column("webhook", lambda sent: sent.webhook or "(job's URL)", flexible=True),
        Column("event", lambda sent: sent.event),
        Column("happened", lambda sent: ago(sent.at, now), right=True),
        Column("state", lambda sent: sent.state),
        Column("attempts", lambda sent: sent.attempts, right=True),
    ]


def _print_delivery(out: Output, details: ShownDelivery) -> None:
    sent = details.delivery
    body = to_output(sent)["body"]
    out.record({"delivery": sent, "attempts": details.tries, "body": body}, lambda: _delivery_lines(out, sent))
    columns = [
        Column("n", lambda attempt: attempt.n, right=True),
        Column("at", lambda attempt: clock(attempt.at)),
        Column("ms", lambda attempt: round(attempt.seconds * 1000), right=True),
        Column("status", lambda attempt: attempt.status or "", right=True),
        Column("error", lambda attempt: attempt.error, flexible=True),
    ]
    if out.form == "text":
        out.records("attempts", details.tries, columns, "no delivery attempts yet")


def _delivery_lines(out: Output, sent: Delivery) -> Iterator[str]:
    yield f"{out.style.bold(sent.message)}  {sent.state}"
    yield from out.key_values(
        [
            ("webhook", sent.webhook or "the address that its job names"),
            ("event", sent.event),
            ("about job", sent.job_id),
            ("sent by job", sent.sender_id),
            ("body", sent.body or ""),
        ]
    )


def run_redeliver(host: CommandHost, args: Namespace, out: Output) -> None:
    for delivery_id in args.ids:
        host.perform(webhooks.delivery, id=delivery_id)
    for delivery_id in args.ids:
        host.perform(webhooks.redeliver, id=delivery_id)
    sent = [host.perform(webhooks.delivery, id=delivery_id).delivery for delivery_id in args.ids]
    out.records("deliveries", sent, _delivery_columns(host.now), "")
    out.info(f"{plural(len(sent), 'message')} will be sent again")
