"""Show the processes that `relet up` supervises, and their output.

The output appears in the supervisor's terminal and through `relet up logs`. Each line is prefixed with the coloured
name of the process that printed it, unless the output is JSON. The code calls such a process a slot.
"""

from __future__ import annotations

import os
import re
from argparse import Namespace
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from datetime import datetime
from pathlib import Path
from typing import TextIO, cast

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Column, Output, Style, format_table
from relet.cli.parser import Parser, Subcommands, positive_int
from relet.cli.processes.up_json import json_line
from relet.cli.screen import can_draw, full_screen
from relet.formats.duration import format_us
from relet.logs.output import LineWriter
from relet.records.formatting import plural, size
from relet.records.record import safe_text
from relet.records.slots import OutputLine, SlotInfo
from relet.runtime.clock import MS, SECOND, pause
from relet.settings.sources import project_dir
from relet.supervise.control import Answer, AskStatus, Request, call_supervisor
from relet.supervise.logfiles import SUFFIX, LogFolder, Logs, SlotLine, flush
from relet.supervise.release_link import ReleaseLink
from relet.supervise.state_dir import FOLDER, StateDirectory

# ── `relet up status` and `relet up describe` ──


MUST_RUN_VARIABLE = "RELET_UP_MUST_RUN"
"""If it is set, `relet up status` fails once all processes are stopped. The Helm chart's liveness probe relies on it."""


def state_dir_of(args: Namespace) -> StateDirectory:
    """Return the supervisor's state directory: the `--folder` flag, or else this project's default."""
    return StateDirectory(Path(args.folder) if args.folder else project_dir(Path.cwd()) / FOLDER)


def send_request(args: Namespace, request: Request) -> Answer:
    """Send a request to the supervisor and return its reply. Raises CommandError if it refuses."""
    state_dir = state_dir_of(args)
    if not args.folder and (link := ReleaseLink.find()) and not state_dir.answers():
        raise CommandError(
            Exit.REFUSED,
            f"No supervisor runs in {state_dir.folder}.",
            f"Nothing was changed. {link.path} is a link, so one may have been started in an earlier release.",
            "Name its folder with --folder, such as that release's .relet, or /run/UNIT/up under systemd.",
            "If none is running, start one with a folder outside the releases: relet up --folder PATH",
        )
    answer = call_supervisor(state_dir, request)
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
    """Return whether at least one process is up, and none is launching, waiting to restart, or errored."""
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


# ── Output and `relet up logs` ──


COLOURS = ("36", "33", "35", "32", "34", "96", "93", "95", "92", "94")
MIN_NAME_WIDTH = 8
SUPERVISOR_NAME = "supervisor"
_COLOUR = re.compile(rb"\x1b\[[0-9;]*m")
_NO_LOGS_HINT = (
    "Under systemd, in a container, or with its output sent to a file, `relet up` keeps no logs of its own: look there "
    "(journalctl, docker logs)."
)
_LEADING_TIMESTAMP = re.compile(r"\A\d\d:\d\d:\d\d\.\d{3} ")
"""Matches the timestamp at the start of a Relet log line. It is removed because the log file adds its own."""
POLL_INTERVAL_US = 250 * MS
"""The interval at which `relet up logs --follow` checks the log files for new lines."""


class SlotPrefixes:
    """Formats the names of supervised processes as padded, coloured line prefixes. Each name keeps its colour."""

    def __init__(self, style: Style) -> None:
        self._style = style
        self._known: dict[str, str] = {}
        self._width = MIN_NAME_WIDTH

    def __call__(self, slot: str) -> str:
        colour = self._known.setdefault(slot, COLOURS[len(self._known) % len(COLOURS)])
        self._width = max(self._width, len(slot))
        return self._style.paint(f"{slot:<{self._width}} |", colour)


class Console:
    """Writes the output of supervised processes to a stream without blocking.

    If the stream's reader is too slow, lines are dropped and counted.
    """

    def __init__(self, stream: TextIO, style: Style, *, as_json: bool = False) -> None:
        self._stream = stream
        self._as_json = as_json
        self._names = SlotPrefixes(style)
        self._lines = LineWriter[str](self._write)

    def print(self, slot: str, line: bytes) -> None:
        """Queue one line of a slot's output."""
        text = line.decode(errors="replace").rstrip()
        self._lines.add(json_line(slot, text) if self._as_json else f"{self._names(slot)} {text}")

    def close(self) -> None:
        """Write out any buffered output, waiting at most one second."""
        self._lines.close()

    def _write(self, lines: list[str], dropped: int) -> None:
        notice = [self._describe_dropped(dropped)] if dropped else []
        self._stream.write("\n".join([*lines, *notice]) + "\n")
        self._stream.flush()

    def _describe_dropped(self, count: int) -> str:
        if self._as_json:
            return json_line(SUPERVISOR_NAME, f"{count} log lines were dropped because the log was read too slowly")
        return f"{count} lines are not shown here: the terminal is too slow. See: relet up logs"


class ConsolePrinter:
    """Sends the output of the supervisor and its processes to the console, to log files, or to both."""

    def __init__(self, console: Console | None, logs: LogFolder | None) -> None:
        self._console = console
        self._logs = logs
        self.supervisor_stream = cast("TextIO", _SupervisorStream(self))
        """A stream for the supervisor's own log lines."""

    def line(self, slot: str, line: bytes) -> None:
        """Write one line of a slot's output, without blocking."""
        if self._console is not None:
            self._console.print(slot, line)
        if self._logs is not None:
            self._logs.write(slot, _COLOUR.sub(b"", line))

    def reopen(self) -> None:
        """Reopen the log files after an external tool has rotated them."""
        if self._logs is not None:
            self._logs.reopen()

    def close(self) -> None:
        """Write out any buffered output, waiting at most one second."""
        for sink in (self._console, self._logs):
            if sink is not None:
                sink.close()


class _SupervisorStream:
    """A minimal text stream through which a log handler writes the supervisor's own lines."""

    def __init__(self, printer: ConsolePrinter) -> None:
        self._printer = printer

    def write(self, text: str) -> None:
        for line in text.splitlines():
            self._printer.line(SUPERVISOR_NAME, line.encode(errors="backslashreplace"))

    def flush(self) -> None:
        """Do nothing, because `write` does not buffer any lines."""


def add_log_subcommands(subcommands: Subcommands, add_names: Callable[[Parser], None]) -> None:
    """Add the `logs` and `flush` subcommands to `relet up`."""
    logs = subcommands.add("logs", "show the output of all processes, merged by time").set_handler(run_logs)
    logs.add_argument("--lines", metavar="N", type=positive_int, default=20, help="show the last N lines (20)")
    logs.add_argument("-f", "--follow", action="store_true", help="keep showing new lines until interrupted")
    logs.add_argument("--grep", metavar="TEXT", default="", help="only lines with this text, ignoring case")
    add_names(logs)
    flushed = subcommands.add("flush", "empty the logs").set_handler(run_flush)
    add_names(flushed)


def run_logs(args: Namespace, out: Output) -> None:
    folder = state_dir_of(args).logs
    is_selected = _slot_filter(args.names)
    _find_log_files(folder, is_selected)
    text = args.grep.casefold()
    print_lines = _printer(out, follow=args.follow)
    # Ctrl-C is the normal way to end `relet up logs --follow`, so it is not an error.
    with closing(Logs(folder, is_selected)) as logs, suppress(KeyboardInterrupt):
        print_lines(logs.last(args.lines, lambda line: text in line.casefold()))
        while args.follow:
            out.flush()
            pause(POLL_INTERVAL_US)
            print_lines(logs.more(lambda line: text in line.casefold()))


def run_flush(args: Namespace, out: Output) -> None:
    files = _find_log_files(state_dir_of(args).logs, _slot_filter(args.names))
    for file in files:
        flush(file)
    out.info(f"emptied: {', '.join(file.name.removesuffix(SUFFIX) for file in files)}")


def _slot_filter(names: Iterable[str]) -> Callable[[str], bool]:
    """Return a predicate that tests whether the name of a supervised process matches one of `names`.

    "worker-2" matches only that process, and "worker" matches all processes of that program. If `names` is empty, every
    process matches.
    """
    pattern = re.compile("|".join(rf"{re.escape(name)}(-\d+)?" for name in names) or ".*")
    return lambda slot: pattern.fullmatch(slot) is not None


def _find_log_files(folder: Path, is_selected: Callable[[str], bool]) -> list[Path]:
    files = {file.name.removesuffix(SUFFIX): file for file in folder.glob(f"*{SUFFIX}")}
    selected = [files[slot] for slot in sorted(files) if is_selected(slot)]
    if not selected:
        known = ", ".join(sorted(files))
        raise CommandError(
            Exit.NOT_FOUND,
            f"there is no such log in {folder}",
            f"Choose from: {known}." if known else _NO_LOGS_HINT,
            "relet up status",
        )
    return selected


def _printer(out: Output, *, follow: bool) -> Callable[[list[SlotLine]], None]:
    names = SlotPrefixes(out.style)

    def text(lines: list[SlotLine]) -> None:
        for line in lines:
            message = _LEADING_TIMESTAMP.sub("", safe_text(line.text))
            out.line(f"{out.style.dim(_local_time(line.at))} {names(line.slot)} {message}")

    def record(lines: list[SlotLine]) -> None:
        records = [OutputLine(at=line.at, slot=line.slot, text=safe_text(line.text)) for line in lines]
        for output_line in records if follow else ():
            out.record(output_line, list)
        if not follow:
            out.records("lines", records, ())

    return text if out.form == "text" else record


def _local_time(timestamp: str) -> str:
    """Format an ISO timestamp in this host's time zone."""
    try:
        return datetime.fromisoformat(timestamp).astimezone().strftime("%m-%d %H:%M:%S.%f")[:-3]
    except ValueError:
        return timestamp
