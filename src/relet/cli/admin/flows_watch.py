"""`relet flows watch`: show a live timeline of a flow on a terminal, or else print a line for each change."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from relet.cli.exits import Exit
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.screen import can_draw, full_screen
from relet.cli.table import Column, format_table
from relet.errors import StoreError
from relet.formats.duration import format_us
from relet.formats.moment import from_at
from relet.job.state import State
from relet.operations import flows
from relet.operations.short_ids import resolve_job_id
from relet.records.flows import FlowSteps, StepInfo, collapse_fan_outs
from relet.records.formatting import to_epoch_us
from relet.records.output import compact, redact_data
from relet.records.timeline import layout_bars
from relet.runtime.clock import SECOND, pause

INTERVAL_US = SECOND // 4
TIMELINE_WIDTH = 24


class _WatchedFlow:
    """The most recently read state of the watched flow."""

    def __init__(self, host: CommandHost, job_id: str) -> None:
        self._host = host
        self.id = job_id
        self.flow_steps: FlowSteps = host.perform(flows.steps, id=job_id)
        self.now = host.now
        self.store_error = ""

    def refresh(self) -> None:
        """Read the flow again. If the store is unavailable, keep the previous state and record the error."""
        try:
            self.flow_steps, self.now, self.store_error = (
                self._host.perform(flows.steps, id=self.id),
                self._host.now,
                "",
            )
        except StoreError as error:
            self.store_error = str(error).partition(". ")[0]

    @property
    def is_finished(self) -> bool:
        """Whether the flow has finished, and has no undo job that is running or waiting to run."""
        undo = self.flow_steps.flow and self.flow_steps.flow.undo_state
        return self.flow_steps.state.ended and undo not in (State.READY, State.RUNNING, State.SCHEDULED)

    @property
    def steps(self) -> list[StepInfo]:
        return [*self.flow_steps.steps, *[replace(step, kind="undo") for step in self.flow_steps.undo_steps]]


def run(host: CommandHost, args: Namespace, out: Output) -> int:
    once = args.once or out.form == "json"
    watched = _WatchedFlow(host, resolve_job_id(host.store, args.id))
    if not (once or (out.form == "text" and can_draw(out.stdin, out.stdout))):
        _print_changes(watched, out)
    else:
        if not once:
            _draw_live(watched, out)
        out.record(watched.flow_steps, lambda: _timeline_lines(watched, out, out.width))
    return Exit.JOB_FAILED if not once and watched.flow_steps.state in (State.DEAD, State.CANCELLED) else Exit.OK


def _draw_live(watched: _WatchedFlow, out: Output) -> None:
    with full_screen(out.stdin, out.stdout) as screen:
        while not watched.is_finished:
            width, height = screen.size
            lines = [*_timeline_lines(watched, out, width)]
            screen.draw(
                [
                    *lines[:2],
                    *lines[2:][4 - height :],
                    "",
                    out.style.dim(out.safe_line(watched.store_error or "q: quit")),
                ]
            )
            if screen.key(INTERVAL_US / SECOND) == "q":
                return
            watched.refresh()


def _print_changes(watched: _WatchedFlow, out: Output) -> None:
    seen: dict[object, StepInfo] = {}
    previous_error = ""
    while True:
        for step in collapse_fan_outs(watched.steps) if out.form == "text" else watched.steps:
            if seen.get(key := (step.kind, step.round, step.name, step.key)) != step:
                seen[key] = step
                line = f"{step.state:<9}  {step.kind:<5}  {_label(step)}  {_summary(step)}".rstrip()
                out.record(step, lambda line=line: [out.safe_line(line)])
        out.flush()
        if watched.is_finished:
            out.info(f"{watched.id} has finished: {watched.flow_steps.state}")
            return
        pause(INTERVAL_US)
        watched.refresh()
        if watched.store_error and not previous_error:
            out.info(f"{watched.store_error}; still watching")
        previous_error = watched.store_error


class _Row(NamedTuple):
    step: StepInfo
    bar: str
    took: str


_COLUMNS = (
    Column("step", lambda row: _label(row.step), flexible=True),
    Column("kind", lambda row: row.step.kind),
    Column("state", lambda row: row.step.state, state=True),
    Column("timeline", lambda row: row.bar, optional=True),
    Column("took", lambda row: row.took, right=True),
    Column("detail", lambda row: _summary(row.step), flexible=True),
)


def _timeline_lines(watched: _WatchedFlow, out: Output, width: int | None) -> Iterator[str]:
    flow = watched.flow_steps
    steps = collapse_fan_outs(watched.steps)
    task = out.safe_line(flow.flow.task) if flow.flow else "no steps recorded"
    yield f"{out.style.bold(watched.id)}  {task}  {out.style.state(flow.state)}"
    spans = [flow.span_of(step, from_at(watched.now)) for step in steps]
    gap, block = "·█" if out.style.glyphs else ".#"
    rows = [
        _Row(
            step,
            (gap * int(x) + block * round(length)).ljust(TIMELINE_WIDTH, gap),
            format_us(to_epoch_us(end) - to_epoch_us(start)),
        )
        for step, (start, end), (x, length) in zip(steps, spans, layout_bars(spans, TIMELINE_WIDTH, 1), strict=True)
    ]
    yield from format_table(rows, _COLUMNS, out.style, width) if rows else ()


def _label(step: StepInfo) -> str:
    return step.label if step.round == 1 else f"{step.label} (round {step.round})"


def _summary(step: StepInfo) -> str:
    result = "" if step.result is None else compact(redact_data(step.result))
    error = "" if step.state == "succeeded" else step.error.partition("\n")[0]
    tries = f"failed tries: {step.failed_tries}" if step.failed_tries else ""
    return "; ".join(filter(None, (step.detail, error, tries, result[:200])))
