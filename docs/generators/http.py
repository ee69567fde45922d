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
        `relet web` and `app.dashboard()` serve these requests under `{ROOT}`. The responses contain
        [records](json.md) as JSON. For every parameter and field, see the server's OpenAPI 3.1 document at
        `{ROOT}/openapi.json`. [The guide](../how-to/http-api.md) has examples.

        ## Errors, pages and headers

        An error response has the content type `application/problem+json` (RFC 9457), with the fields `type`,
        `title`, `status`, `detail` and `instance`. The field `detail` says what happened, whether any data was
        changed, and what to do next.

        A long list comes in pages. To get the next page, pass the response's field `next` as the parameter `before`
        or `after`, whichever the request takes.

        Every request that changes something accepts two optional headers. Put a unique string in `{KEY_HEADER}`, and
        you can safely send the request again if its response is lost: Relet makes the change only once. Use
        `{REASON_HEADER}` to say why you made the change, and Relet saves that text in the audit log.

        ## Requests

        The list below has one entry for each request. An entry shows the HTTP method, the path, and a name such as
        `jobs.why`. Then comes the [command](command-line.md) that does the same thing, or a description if there is no
        such command.

        Each API token has a role. A GET request needs at least the role `viewer`, and other requests need `operator`.
        The exceptions are marked in the list, with the required role in parentheses. To restrict a token further,
        create it with `--scope` and a pattern for the request names in the list. For example, a token with
        `--scope "jobs.*"` may make only the requests whose names start with `jobs.`, such as `jobs.why`.

        A request whose name ends in `-matching`, such as `jobs.cancel-matching`, changes many items at once. You select
        the items by a filter or by their ids. Pass `dry_run` to count them without changing anything.
        """,
        "```text\n" + "\n\n".join(blocks) + "\n```",
        """
        ## Caching and timeouts

        `GET /status`, `/queues`, `/health` and `/metrics` are cached for one second, or for five if the database is
        busy. A client has one minute to send its request, and is disconnected if it reads nothing for 30 seconds.

        ## Routes at the server's root

        For existing scripts and monitors, the server also answers these requests at its root:

        - `GET /health`, `/worker/stats`, `/distributed/stats`, `/api/admin/workers/health` and `/hiqlite/health`
        - `POST /new-job`, with `task` and the task's arguments, and `GET /jobs/{id}`
        - `POST /distributed/recover-orphans`
        - `GET`, `PATCH` and `DELETE /api/admin/dead-letter-queue`

        A token that may not read jobs gets its own `payload` back from `/new-job`, even if a unique key leads to another
        sender's job. For a token that may not read dead letters, `PATCH` fills in only `id`, `job_id` and `resolved`.

        In `/distributed/stats` and `/api/admin/workers/health`, each queue's `held` counts the jobs that are
        [kept waiting](../how-to/queues.md#see-what-holds-jobs-back). Some of them may also count as ready or scheduled. In
        the second route, `waiting` counts only ready jobs, and a wait for a limit does not change `healthy`.
        """,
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
