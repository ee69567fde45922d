"""Format the benchmark results and test conditions, compare them with the targets, and write them into the docs."""

from __future__ import annotations

import os
import platform
import re
import statistics
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from benchmarks.core import Measurement
from benchmarks.targets import TARGETS, Target
from tests.support.pages import FIGURES, ROOT, between_marks

TARGETS_PAGE = ROOT / "benchmarks" / "README.md"


class TableRow(NamedTuple):
    """One row of a results table in the docs: the name of a measurement and the label shown for it."""

    measurement_name: str
    label: str
    as_ratio: bool = False
    """If True, the row shows the ratio to the baseline instead of the absolute value."""


REFERENCE_TABLES = {
    "figures": (
        TableRow("drain, one worker process", "jobs run by one worker process"),
        TableRow("drain, two worker processes", "jobs run by two worker processes"),
        TableRow("drain, 1 at a time", "jobs run by a worker with one slot"),
        TableRow("worker CPU time per job", "worker CPU time per job"),
        TableRow("worker CPU time per job", "worker CPU time per job, relative to a bare loop", as_ratio=True),
        TableRow("server CPU time per job", "database server CPU time per job"),
        TableRow("server CPU time per job", "server CPU time per job, relative to a bare loop", as_ratio=True),
        TableRow(
            "server CPU time per job, eight workers",
            "server CPU time with eight workers, relative to one",
            as_ratio=True,
        ),
        TableRow(
            "CPU time per job, 3,000 queues", "CPU time per job with 3,000 queues, relative to one queue", as_ratio=True
        ),
        TableRow("enqueue_many, with encoding", "jobs enqueued by `enqueue_many`"),
        TableRow("enqueue, one by one", "jobs enqueued by `enqueue` in one thread"),
        TableRow("enqueue, 64 threads", "jobs enqueued by `enqueue` in 64 threads"),
        TableRow("start on an idle system, p50", "from `enqueue` to the task's first line, median"),
        TableRow("start on an idle system, p99", "from `enqueue` to the task's first line, p99"),
        TableRow("start with quick claims, p50", 'median start time with `claims = "quick"`'),
        TableRow(
            "claim of 100, 1,000,000 waiting",
            "time to claim 100 of 1,000,000 waiting jobs, relative to 100 of 5,000",
            as_ratio=True,
        ),
        TableRow(
            "job of a killed process runs again, same host", "from `kill -9` to the next run of its job, worst of 10"
        ),
        TableRow("idle worker", "idle worker"),
        TableRow("idle worker's memory", "memory of an idle worker"),
        TableRow("idle worker's statements", "SQL statements of an idle worker"),
    ),
    "features": (
        TableRow("turn of 10, concurrency", "queue with `concurrency`", as_ratio=True),
        TableRow("turn of 10, rate", "queue with `rate`", as_ratio=True),
        TableRow(
            "turn of 10, one key, with waiting jobs", "`Limit`, all jobs with one key, with waiting jobs", as_ratio=True
        ),
        TableRow("turn of 10, 100 keys, with waiting jobs", "`Limit`, 100 keys, with waiting jobs", as_ratio=True),
        TableRow("turn of 100, 100 tenants", "`fair_by`, 100 tenants, 100 jobs at a time", as_ratio=True),
        TableRow("enqueue of 1,000, 100 tenants", "`enqueue_many` of 1,000 jobs of 100 tenants", as_ratio=True),
    ),
    "flows": (
        TableRow("steps, one worker process", "steps run by one worker process"),
        TableRow("worker CPU time per step", "worker CPU time per step"),
        TableRow("worker CPU time per step", "worker CPU time per step, relative to a plain job", as_ratio=True),
        TableRow(
            "CPU time per step in a bare loop",
            "CPU time per step in a bare loop, relative to a plain job",
            as_ratio=True,
        ),
        TableRow(
            "drain beside 1,000,000 sleeping flows",
            "rate of plain jobs with 1,000,000 sleeping flows, relative to none",
            as_ratio=True,
        ),
        TableRow("step of a killed process runs again", "from `kill -9` to the next run of its step, worst of 3"),
    ),
    "pages": (
        TableRow("page load with 2,000,000 jobs, all pages, p95", "page load with 2,000,000 jobs, p95"),
        TableRow("page load with 2,000,000 jobs, slowest page, p95", "load of the slowest page, p95"),
        TableRow("web server's memory", "memory of the web server"),
    ),
    "web": (
        TableRow(
            "drain beside 200 requests a second",
            "job rate at 200 HTTP requests per second, relative to none",
            as_ratio=True,
        ),
    ),
    "up": (
        TableRow(
            "job of a killed process runs again, under `relet up`",
            "from `kill -9` to the next run of its job, worst of 10",
        ),
        TableRow("idle workers of a killed supervisor are gone", "time until the workers of a killed supervisor exit"),
        TableRow("idle supervisor of two workers", "idle supervisor of two workers"),
        TableRow("memory of the supervisor", "memory of the supervisor"),
    ),
}
"""The rows of each results table in docs/reference/figures.md, by the name in the table's marker comments."""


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


def update_docs(run_conditions: str, results: Mapping[str, Sequence[Measurement]]) -> None:
    """Update the results tables in the docs, between their marker comments.

    The reference gets the full tables, and benchmarks/README.md the comparison with the targets.
    A table without new measurements is left unchanged.
    """
    head = f"Measured by `make bench`: {run_conditions}."
    for mark, measurements in results.items():
        if measurements:
            between_marks(FIGURES, f"{head}\n\n{engine_table(measurements, REFERENCE_TABLES[mark])}", mark)
        if measurements and mark == "figures":
            between_marks(TARGETS_PAGE, f"{head}\n\n" + "\n".join(target_table(measurements)), "aims")


def engine_table(results: Sequence[Measurement], lines_to_show: Sequence[TableRow]) -> str:
    """Return a Markdown table with one row per measurement and one column per database engine."""
    by_key = {(result.engine, result.name): result for result in results}
    lines = ["| | SQLite | PostgreSQL |", "|---|---|---|"]
    for line in lines_to_show:
        cells = [_format_cell(by_key.get((engine, line.measurement_name)), line) for engine in ("sqlite", "postgres")]
        lines.append(f"| {line.label} | {' | '.join(cells)} |")
    return "\n".join(lines)


def _format_cell(measurement: Measurement | None, line: TableRow) -> str:
    if measurement is None:
        return ""
    return (
        f"{measurement.ratio or 0:.2f}" if line.as_ratio else f"{format_number(measurement.value)} {measurement.unit}"
    )
