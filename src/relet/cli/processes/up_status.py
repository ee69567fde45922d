"""`relet up status` and `relet up describe`: show the processes that the supervisor manages."""

from __future__ import annotations

import os
from argparse import Namespace
from collections.abc import Iterable
from pathlib import Path

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.cli.screen import can_draw, full_screen
from relet.cli.table import Column, format_table
from relet.formats.duration import format_us
from relet.records.formatting import plural, size
from relet.records.slots import SlotInfo
from relet.runtime.clock import SECOND
from relet.settings.sources import project_dir
from relet.supervise.control import Answer, AskStatus, Request, call_supervisor
from relet.supervise.state_dir import FOLDER, StateDirectory

MUST_RUN_VARIABLE = "RELET_UP_MUST_RUN"
"""If it is set, `relet up status` fails once all processes are stopped. The Helm chart's liveness probe relies on it."""


def state_dir_of(args: Namespace) -> StateDirectory:
    """Return the supervisor's state directory: the `--folder` flag, or else this project's default."""
    return StateDirectory(Path(args.folder) if args.folder else project_dir(Path.cwd()) / FOLDER)


def send_request(args: Namespace, request: Request) -> Answer:
    """Send a request to the supervisor and return its reply. Raises CommandError if it refuses."""
    answer = call_supervisor(state_dir_of(args), request)
    if not answer.good:
        raise CommandError(Exit.REFUSED, *answer.said.split("\n"))
    return answer


def print_slots(answer: Answer, out: Output) -> None:
    """Print the supervisor's reply as a table of its processes."""
    out.records("slots", answer.slots, COLUMNS, "nothing is supervised here", pid=answer.pid)


def _format_seconds(seconds: float | None) -> str:
    return "" if seconds is None else format_us(round(seconds) * SECOND)


def _restarts(slot: SlotInfo) -> str:
    return f"{slot.restarts} ({slot.recent_ends})" if slot.recent_ends else str(slot.restarts)


def _problem_text(slot: SlotInfo) -> str:
    if slot.trouble or slot.ailments:
        return slot.trouble or f"no progress: {', '.join(slot.ailments)}"
    return f"{plural(slot.draining, 'older process', 'older processes')} draining" if slot.draining else ""


COLUMNS = (
    Column("name", lambda slot: slot.name, flexible=True),
    Column("state", lambda slot: slot.state, state=True),
    Column("cpu", lambda slot: "" if slot.cpu_percent is None else f"{slot.cpu_percent:.0f}%", right=True),
    Column("memory", lambda slot: size(slot.rss_bytes) if slot.rss_bytes else "", right=True),
    Column("up", lambda slot: _format_seconds(slot.up_seconds), right=True, optional=True),
    Column("restarts", _restarts, right=True, optional=True),
    Column("running", lambda slot: slot.running if slot.kind == "worker" else "", right=True, optional=True),
    Column("done", lambda slot: f"{slot.done:,}" if slot.kind == "worker" else "", right=True, optional=True),
    Column("failed", lambda slot: f"{slot.failed:,}" if slot.kind == "worker" else "", right=True, optional=True),
    Column("pid", lambda slot: slot.pid, right=True, optional=True),
    Column("why", _problem_text, flexible=True, optional=True),
    Column("lag", lambda slot: _format_seconds(slot.lag_seconds), right=True, optional=True),
    Column("lease", lambda slot: _format_seconds(slot.lease_age_seconds), right=True, optional=True),
)


def run_status(args: Namespace, out: Output) -> int:
    if args.watch and out.form == "text" and can_draw(out.stdin, out.stdout):
        _watch(args, out)
        return Exit.OK
    answer = send_request(args, AskStatus(tuple(args.names)))
    print_slots(answer, out)
    if os.environ.get(MUST_RUN_VARIABLE) and all(slot.state == "stopped" for slot in answer.slots):
        return Exit.UNHEALTHY
    return Exit.UNHEALTHY if args.ready and not _all_ready(answer.slots) else Exit.OK


def _all_ready(slots: Iterable[SlotInfo]) -> bool:
    """Return whether `relet up` has finished starting its processes.

    At least one process must be up, and none may be launching, waiting to restart, or errored.
    """
    states = {slot.state for slot in slots}
    return not states & {"launching", "waiting", "errored"} and bool(states & {"online", "standby"})


def _watch(args: Namespace, out: Output) -> None:
    with full_screen(out.stdin, out.stdout) as screen:
        while True:
            width, _ = screen.size
            slots = send_request(args, AskStatus(tuple(args.names))).slots
            screen.draw([*format_table(slots, COLUMNS, out.style, width), "", out.style.dim("q: quit")])
            if screen.key(1) == "q":
                return


def run_describe(args: Namespace, out: Output) -> None:
    answer = send_request(args, AskStatus(tuple(args.names)))
    if out.form != "text":
        print_slots(answer, out)
        return
    for number, slot in enumerate(answer.slots):
        for line in (*([""] if number else []), *out.key_values(_detail_fields(slot))):
            out.line(line)


def _detail_fields(slot: SlotInfo) -> Iterable[tuple[str, object]]:
    recent = f", {slot.recent_ends} recent exits count toward the limit" if slot.recent_ends else ""
    return (
        ("name", slot.name),
        ("program", f"{slot.program} ({slot.kind})"),
        ("command", " ".join(slot.command)),
        ("state", slot.state),
        ("why", _problem_text(slot)),
        ("process", slot.pid),
        ("up", _format_seconds(slot.up_seconds)),
        ("restarts", f"{slot.restarts}{recent}"),
        ("memory", size(slot.rss_bytes) if slot.rss_bytes else None),
        (
            "jobs",
            f"{slot.running} running, {slot.done:,} done, {slot.failed:,} failed" if slot.session else None,
        ),
        ("lag", f"its last job had been ready for {_format_seconds(slot.lag_seconds)}" if slot.lag_seconds else None),
        (
            "lease",
            f"renewed {_format_seconds(slot.lease_age_seconds)} ago" if slot.lease_age_seconds is not None else None,
        ),
        ("queues", (", ".join(slot.queues) or "all") if slot.session else None),
        ("session", slot.session),
        ("version", slot.version),
    )
