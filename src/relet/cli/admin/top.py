"""`relet top`: watch queues, workers and jobs live.

On a terminal it runs in full-screen mode. Otherwise it prints the status once, or repeatedly with `--jsonl`.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from relet.cli.admin import dead, jobs, queues, routines, status, workers
from relet.cli.host import CommandHost
from relet.cli.output import Column, Output, Style, format_table
from relet.cli.parser import Parser
from relet.cli.screen import Screen, can_draw, full_screen
from relet.errors import ReletError, StoreError
from relet.formats.duration import to_us
from relet.formats.moment import time_text
from relet.operations.dead import ls as list_dead
from relet.operations.dead import resolve, retry
from relet.operations.jobs import cancel
from relet.operations.schedules import routine_status
from relet.operations.status import read_status
from relet.records.effects import describe
from relet.records.formatting import ago, to_epoch_us
from relet.records.jobs import JobInfo
from relet.records.queues import QueueInfo
from relet.records.record import safe_text, to_output
from relet.records.status import Status
from relet.records.workers import LeaseInfo, WorkerInfo
from relet.runtime.clock import SECOND, pause
from relet.store.port.rows import JobFilter

MAX_ROWS = 200
BAR_WIDTH = 8

Row = Any
_HELP = (
    "g o  overview      g j  jobs       g q  queues",
    "g w  workers       g l  leases     g d  dead letters",
    "g r  routines and schedules",
    "j k  move          p  pause/resume updates",
    "c  cancel the job  r  retry the dead letter  e  resolve it",
    "?  this help       q  quit",
)
_ACTIONS = {
    "cancel": (cancel, {"reason": "cancelled in relet top"}),
    "retry": (retry, dict[str, str]()),
    "resolve": (resolve, {"note": "resolved in relet top"}),
}


class View(msgspec.Struct, frozen=True):
    """A screen of `relet top`.

    It has a shortcut (`g` followed by a letter), and functions that supply its rows and columns.
    """

    letter: str
    name: str
    rows: Callable[[CommandHost], Sequence[Row]]
    columns: Callable[[int, Style], list[Column]]


def _bar(remaining: float, style: Style) -> str:
    """Draw a bar for a fraction from 0 to 1, such as the remaining part of a lease."""
    full, empty = ("▓", "░") if style.glyphs else ("#", ".")
    filled = max(0, min(BAR_WIDTH, round(remaining * BAR_WIDTH)))
    return full * filled + empty * (BAR_WIDTH - filled)


def _worker_columns(now: int, style: Style) -> list[Column]:
    def lease(worker: WorkerInfo) -> str:
        left = 1 - (now - to_epoch_us(worker.renewed_at)) / (worker.lease_seconds * SECOND)
        return _bar(left, style)

    base = workers.columns(now)
    return [*base[:3], Column("lease left", lease), *(column for column in base[3:] if column.title != "lease")]


def _lease_columns(now: int, style: Style) -> list[Column]:
    def left(lease: LeaseInfo) -> str:
        return workers.lease_left(lease, now).removeprefix("in ")

    return [
        Column("id", lambda lease: lease.job_id),
        Column("task", lambda lease: lease.task, flexible=True),
        Column("worker", lambda lease: lease.worker, flexible=True),
        Column("attempt", lambda lease: lease.claim, right=True),
        Column("running for", lambda lease: ago(lease.claimed_at, now), right=True),
        Column("lease left", left, right=True),
        Column("progress", lambda lease: _progress(lease, style), flexible=True),
    ]


def _progress(lease: LeaseInfo, style: Style) -> str:
    if lease.progress is None:
        return lease.message or ""
    return f"{_bar(lease.progress / 100, style)} {lease.progress:.0f} % {lease.message or ''}"


def _read_status(host: CommandHost) -> Status:
    return read_status(host.store, alert_after_us=host.settings.alert_after_us)


VIEWS: tuple[View, ...] = (
    View("o", "overview", lambda host: [_read_status(host)], lambda _now, _style: []),
    View(
        "j",
        "jobs",
        lambda host: [JobInfo.of(row) for row in host.store.insights.jobs(JobFilter(limit=MAX_ROWS))],
        lambda now, _style: jobs.columns(now),
    ),
    View(
        "q",
        "queues",
        lambda host: [QueueInfo.of(row) for row in host.store.insights.queues()],
        lambda now, _style: queues.columns(now),
    ),
    View(
        "r",
        "routines and schedules",
        lambda host: [
            routine_status(host.store, row) for row in host.store.insights.schedule_page("", "", "", MAX_ROWS)
        ],
        lambda now, _style: routines.columns(now),
    ),
    View(
        "w",
        "workers",
        lambda host: [WorkerInfo.of(row) for row in host.store.insights.sessions()],
        _worker_columns,
    ),
    View(
        "l",
        "leases",
        lambda host: [LeaseInfo.of(row) for row in host.store.insights.leases(MAX_ROWS)],
        _lease_columns,
    ),
    View(
        "d",
        "dead letters",
        lambda host: host.perform(list_dead, resolved=False, limit=MAX_ROWS, counted=False).dead,
        lambda now, _style: dead.columns(now),
    ),
)
BY_LETTER = {view.letter: view for view in VIEWS}


class ScreenState(msgspec.Struct):
    """The state of the interface: the displayed rows, the selection, and any key sequence in progress."""

    view: View = VIEWS[0]
    rows: Sequence[Row] = msgspec.field(default_factory=list[Row])
    now: int = 0
    selected: int = 0
    awaiting_view_key: bool = False
    """Whether `g` was just pressed, so that the next key selects a view."""
    pending_action: str = ""
    """The action that is waiting for confirmation with `y`."""
    paused: bool = False
    help: bool = False
    message: str = ""
    """The result of the last action, which is shown until the next key press."""
    store_error: str = ""


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument("--interval", default="1s", metavar="DURATION", help="time between refreshes (1s)")
    parser.add_argument("--once", action="store_true", help="print once, and exit")


def run(host: CommandHost, args: Namespace, out: Output) -> None:
    interval_us = max(to_us(args.interval, name="--interval"), SECOND // 10)
    if out.form == "text" and not args.once and can_draw(out.stdin, out.stdout):
        host.store.now()  # Open the store first, so that an error is printed on the normal screen.
        with full_screen(out.stdin, out.stdout) as screen:
            TopLoop(host, screen, out, interval_us).run()
    else:
        _print_status(host, out, interval_us, stream=out.form == "jsonl" and not args.once)


def _print_status(host: CommandHost, out: Output, interval_us: int, *, stream: bool) -> None:
    while True:
        report = _read_status(host)
        out.record(report, lambda report=report: status.lines(report, host.settings, out))
        out.flush()
        if not stream:
            return
        pause(interval_us)


class TopLoop:
    """The interactive loop of `relet top`, which reads the store, draws a frame and waits for a key."""

    def __init__(self, host: CommandHost, screen: Screen, out: Output, interval_us: int) -> None:
        self._host = host
        self._store = host.store
        self._screen = screen
        self._out = out
        self._interval_us = interval_us
        self._clock = host.clock
        self.state = ScreenState()

    def run(self) -> None:
        """Run until the user presses `q`."""
        due = 0
        while True:
            # Do not refresh while the user confirms an action, or the selected row could become a different job.
            frozen = self.state.paused or bool(self.state.pending_action)
            if self._clock.steady() >= due and not frozen:
                self._refresh()
                due = self._clock.steady() + self._interval_us
            self._screen.draw(list(self._frame()))
            key = self._screen.key((due - self._clock.steady()) / SECOND if not frozen else 3600)
            if key == "q" and not self.state.awaiting_view_key:
                return
            if key is not None:
                due = 0 if self._handle_key(key) else due

    def _refresh(self) -> None:
        """Refresh the rows. If the store is unavailable, keep the old rows and show the error."""
        try:
            self.state.now = self._store.now()
            self.state.rows = self.state.view.rows(self._host)
            self.state.store_error = ""
        except StoreError as error:
            self.state.store_error = safe_text(str(error).partition(". ")[0])

    # ── keys ──────────────────────────────────────────────────────────────────────────────────────────────────────
    def _handle_key(self, key: str) -> bool:
        """Handle a key press. Return True if the rows should be refreshed immediately."""
        state = self.state
        state.message = ""
        if state.awaiting_view_key:
            state.awaiting_view_key = False
            return self._switch_view(key)
        if state.pending_action:
            confirmed, state.pending_action = state.pending_action, ""
            return key == "y" and self._perform_action(confirmed)
        if key in ("j", "down", "k", "up", "page down", "page up"):
            step = {"j": 1, "down": 1, "k": -1, "up": -1, "page down": 20, "page up": -20}[key]
            state.selected = max(0, min(len(state.rows) - 1, state.selected + step))
        elif key in ("c", "r", "e") and self._selected_id():
            state.pending_action = {"c": "cancel", "r": "retry", "e": "resolve"}[key]
            state.message = self._effects_of(state.pending_action)
        state.awaiting_view_key = key == "g"
        state.help = key == "?" and not state.help
        state.paused ^= key == "p"
        return key == "p"

    def _switch_view(self, letter: str) -> bool:
        view = BY_LETTER.get(letter)
        if view is not None:
            self.state = ScreenState(view, now=self.state.now)
        return view is not None

    def _selected_id(self) -> str:
        rows = self.state.rows
        return str(to_output(rows[self.state.selected]).get("id", "")) if self.state.selected < len(rows) else ""

    def _effects_of(self, action: str) -> str:
        operation, inputs = _ACTIONS[action]
        self._host.take_ledger()
        try:
            if operation.can_rehearse:
                self._host.rehearse(operation, id=self._selected_id(), **inputs)
            return safe_text(" ".join(describe(self._host.take_ledger())))
        except ReletError as error:
            return safe_text(str(error))

    def _perform_action(self, action: str) -> bool:
        job_id = self._selected_id()
        operation, inputs = _ACTIONS[action]
        try:
            done = self._host.perform(operation, id=job_id, **inputs).done
            self.state.message = f"{action} {job_id}: {'done' if done else 'not possible in its state'}"
        except ReletError as error:
            self.state.message = safe_text(str(error))
        return True

    # ── the frame ─────────────────────────────────────────────────────────────────────────────────────────────────
    def _frame(self) -> Iterator[str]:
        state = self.state
        style = self._out.style
        width, height = self._screen.size
        mark = style.paint("PAUSED", "33") if state.paused else style.dim(time_text(state.now)[11:19] + " UTC")
        yield f"{style.bold('relet')} {state.view.name}  {mark}"
        yield ""
        body = list(_HELP) if state.help else list(self._body(width, height - 4))
        yield from body[: height - 4]
        yield from ("" for _ in range(height - 4 - len(body)))
        yield style.paint(state.store_error or state.message, "33")
        yield style.dim(self._footer()[:width])

    def _footer(self) -> str:
        if self.state.pending_action:
            return f"{self.state.pending_action} {self._selected_id()}? press y"
        return "g: go to (o j q r w l d)   j k: move   c r e: cancel, retry, resolve   p: pause   ?: help   q: quit"

    def _body(self, width: int, height: int) -> Iterator[str]:
        state = self.state
        style = self._out.style
        if state.rows and state.view.letter == "o":
            out = replace(self._out, width=width)
            yield from status.lines(cast("Status", state.rows[0]), self._host.settings, out)
            return
        if not state.rows:
            yield style.dim("nothing here")
            return
        head, *lines = format_table(state.rows, state.view.columns(state.now, style), style, width)
        first = max(0, state.selected - (height - 2))
        yield head
        for n, line in enumerate(lines[first : first + height - 1], first):
            yield style.paint(line, "7") if n == state.selected else line
