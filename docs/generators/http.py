"""Generate the HTTP API reference. Each operation is listed with its equivalent command, or else its description."""

from __future__ import annotations

import textwrap

from docs.generators.command_line import commands
from docs.generators.markdown import page
from relet.operations.operation import AnyOperation
from relet.operations.registry import OPERATIONS
from relet.web.api import KEY_HEADER, REASON_HEADER, ROOT
from relet.web.remote.operations import TURNS

WIDTH = 118
COMMAND_NAMES = {
    "status.show": "status",
    "health.show": "health",
    "health.uptime": "uptime",
    "health.doctor": "doctor",
    "health.scale": "scale-hint",
    "jobs.enqueue": "enqueue",
    "routines.why": "why",
    "schedules.why": "why",
    "leases.list": "leases",
    "leases.recover": "recover",
    "schedules.put": "schedules upsert",
    "alerts.put": "alerts add",
    "webhooks.put": "webhooks add",
    "webhooks.delivery": "webhooks deliveries ID",
    "costs.sum": "costs",
}
"""The equivalent command for each operation whose command has a different name."""


def http() -> str:
    """Render http-api.md."""
    command_names = set(commands())
    nouns = dict.fromkeys(operation.noun for operation in (*OPERATIONS, *TURNS))
    blocks = [
        "\n".join(
            line
            for operation in (*OPERATIONS, *TURNS)
            if operation.noun == noun
            for line in _operation_lines(operation, command_names)
        )
        for noun in nouns
    ]
    return page(
        "HTTP API",
        f"""
        What `relet web` and `app.dashboard()` answer under `{ROOT}`. The server describes all of it, with every field, as
        OpenAPI 3.1 at `{ROOT}/openapi.json`. What it answers are [Records](json.md). [How to use it](../how-to/http-api.md).

        Errors are `application/problem+json` (RFC 9457): `type`, `title`, `status`, `detail` (what happened, what it means for
        the data, and what to do), `instance`. Lists are cut into pages: give the `next` of one page as `before` (or `after`)
        for the next. Every request that changes something takes `{KEY_HEADER}` and `{REASON_HEADER}`.

        Behind each path stands its name: a token may be for `jobs.why` alone. A GET needs the role viewer, all else operator,
        unless another one is named. Then comes the [command](command-line.md) that does the same, or what the request does.
        Those whose name ends in `-matching` do it to all that match, or that are named; with `dry_run`, they count them.
        """,
        "```text\n" + "\n\n".join(blocks) + "\n```",
    )


def _operation_lines(operation: AnyOperation, command_names: set[str]) -> list[str]:
    default_role = "viewer" if operation.method == "GET" else "operator"
    role = "" if operation.role.word == default_role else f" ({operation.role.word})"
    start = f"{operation.method:7}{operation.path:33}{operation.name}{role}".ljust(69) + " "
    command = _equivalent_command(operation, command_names)
    if command:
        return [f"{start}relet {command}"]
    description = textwrap.wrap(
        " ".join(operation.description.split()), WIDTH - 10, initial_indent=" " * 10, subsequent_indent=" " * 10
    )
    return [start.rstrip(), *description]


def _equivalent_command(operation: AnyOperation, command_names: set[str]) -> str:
    """Return the name of the command that is equivalent to an operation, or an empty string if there is none."""
    noun, _, action = operation.name.partition(".")
    action = {"list": "ls", "delete": "rm", "members": "show"}.get(action, action).removesuffix("-matching")
    candidates = (
        COMMAND_NAMES.get(operation.name, ""),
        f"{noun} {action}",
        f"{noun} {action}".replace(" rm", " delete"),
        f"{noun} rm" if action == "delete" else "",
    )
    return next((name for name in candidates if name.removesuffix(" ID") in command_names), "")
