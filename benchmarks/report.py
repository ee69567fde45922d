"""Format the benchmark results and test conditions, compare them with the targets, and build the table for the manual."""

from __future__ import annotations

import os
import platform
import re
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from benchmarks.core import Measurement
from benchmarks.targets import TARGETS, Target


class TableRow(NamedTuple):
    """One row of a results table in the docs: the name of a measurement and the label shown for it."""

    measurement_name: str
    label: str


PAGE_GROUPS = ("enqueue", "latency", "pages", "remote")
"""The benchmark groups from which the manual's tables take their rows."""

PAGE_TABLES = {
    "others": (
        TableRow("enqueue, 64 threads", "single enqueues from 64 threads"),
        TableRow("idle worker", "processor time of an idle worker"),
        TableRow("idle worker's memory", "memory of an idle worker"),
        TableRow("page load with 2,000,000 jobs, all pages, p95", "dashboard, all pages"),
        TableRow("page load with 2,000,000 jobs, slowest page, p95", "dashboard, slowest page"),
        TableRow("web server's memory", "memory of the web server"),
        TableRow("drain, one remote worker", "remote worker"),
    ),
}
"""The rows of each table in docs/reference/figures.md, by the name in the table's marker comments."""


def machine() -> str:
    """Describe the operating system, the number of cores and, on Linux, the processor model."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    info = Path("/proc/cpuinfo")
    model = re.search(r"model name\s*: (.+)", info.read_text()) if info.exists() else None
    processor = " of an " + re.sub(r"\((R|TM)\)| Processor| CPU", "", model[1]) if model else ""
    return f"{platform.system()} {platform.machine()}, {cores} cores{processor}"


def conditions() -> str:
    """Describe the date, the machine and the cost of an fsync, which dominates most single-job results."""
    waits = f"Every commit is flushed to disk, which takes {fsync_ms():.2f} ms"
    load = f"load average of {os.getloadavg()[0]:.1f} at the start"
    return f"{time.strftime('%Y-%m-%d')}, {machine()}, Python {platform.python_version()}, {load}. {waits}"


def fsync_ms() -> float:
    """Return the median milliseconds of 200 fsyncs, each after appending one page, on the disk that holds
    the stores.
    """
    took: list[float] = []
    with tempfile.NamedTemporaryFile() as file:
        for _ in range(200):
            file.write(b"x" * 4096)
            file.flush()
            began = time.perf_counter()
            os.fdatasync(file.fileno())
            took.append(time.perf_counter() - began)
    return statistics.median(took) * 1000


def format_row(measurement: Measurement) -> str:
    """Format a measurement as a row of a Markdown table."""
    ratio = f"{measurement.ratio:.2f} of {measurement.against}" if measurement.ratio is not None else ""
    value = f"{format_number(measurement.value)} {measurement.unit}"
    return f"| {measurement.engine} | {measurement.name} | {value} | {ratio} | {measurement.note} |"


def format_number(value: float) -> str:
    """Format a number with two decimals, or with none if it is 100 or more."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}"


def target_table(results: Sequence[Measurement]) -> list[str]:
    """Return the Markdown lines of a table that compares each measurement with its target, and explains each miss."""
    lines = ["| engine | what | measured | target | |", "|---|---|---|---|---|"]
    for target in TARGETS:
        lines += [_target_row(target, measurement) for measurement in results if target.applies_to(measurement)]
    return lines


def _target_row(target: Target, measurement: Measurement) -> str:
    value = target.value_of(measurement)
    if value is None:
        return f"| {measurement.engine} | {target.name} | not measured | {target.text} | |"
    verdict = "reached" if target.is_met_by(value) else target.reason_if_missed
    return (
        f"| {measurement.engine} | {target.name} | {format_number(value)} {target.unit} | {target.text} | {verdict} |"
    )


def engine_table(results: Sequence[Measurement], lines_to_show: Sequence[TableRow]) -> str:
    """Return a Markdown table with one row per measurement and one column per database engine."""
    by_key = {(result.engine, result.name): result for result in results}
    lines = ["| | SQLite | PostgreSQL |", "|---|---|---|"]
    for line in lines_to_show:
        cells = [_format_cell(by_key.get((engine, line.measurement_name))) for engine in ("sqlite", "postgres")]
        lines.append(f"| {line.label} | {' | '.join(cells)} |")
    return "\n".join(lines)


def _format_cell(measurement: Measurement | None) -> str:
    return "" if measurement is None else f"{format_number(measurement.value)} {measurement.unit}"
