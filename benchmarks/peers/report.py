"""Format the results of the comparison with other job queues as Markdown and JSON."""

from __future__ import annotations

import os
import platform
import statistics
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import psycopg

from benchmarks.peers import guarantees
from benchmarks.peers.environment import Environment
from benchmarks.peers.measure import RECOVERY_SECONDS, Bench, SystemResults
from benchmarks.peers.systems import System
from benchmarks.report import machine
from tests.support.postgres import PostgresServer

RATES = ("drain 1", "drain 2", "one by one", "bulk")
PAGE_RATES = {"drain 1": "backlog, one process", "drain 2": "backlog, two processes", "bulk": "bulk enqueue"}
LEGEND = (
    "Start: p50 / p99 from the enqueue call to the job's first line on an idle system. Recovery: from `kill -9` of a worker "
    f"until its job ran again on a second, healthy worker on the same host, watched for {RECOVERY_SECONDS} s; "
    "from another host, Relet waits until the lease expires (90 s by default)."
)
SETTINGS = ("fsync", "synchronous_commit", "full_page_writes", "shared_buffers", "max_wal_size")


def conditions(server: PostgresServer | None, environment: Environment) -> dict[str, str]:
    """Describe the conditions of the run: the date, the machine and its load, and the software versions."""
    run_conditions = {
        "date": time.strftime("%Y-%m-%d"),
        "machine": machine(),
        "initial load average": ", ".join(f"{load:.1f}" for load in os.getloadavg()),
        "Python": platform.python_version(),
    }
    if environment.node:
        run_conditions["Node"] = environment.node_version()
    if server is not None:
        with psycopg.connect(server.admin_url) as connection:
            shown = {name: _server_setting(connection, name) for name in ("server_version", *SETTINGS)}
        run_conditions["PostgreSQL"] = (
            f"{shown.pop('server_version')} ({', '.join(f'{k}={v}' for k, v in shown.items())})"
        )
    return run_conditions


def caption(command: str, run_conditions: Mapping[str, str]) -> str:
    """Return the sentences that introduce a table of results: which command measured them, when and with what."""
    software = dict(run_conditions)
    date, on_machine, load = (software.pop(name) for name in ("date", "machine", "initial load average"))
    versions = ", ".join(f"{name} {version}" for name, version in software.items())
    return (
        f"Measured by `{command}` on {date}. The machine was {on_machine}, with load averages of {load} at the start. "
        f"The software was {versions}."
    )


def _server_setting(connection: psycopg.Connection[tuple[str]], name: str) -> str:
    row = connection.execute("select current_setting(%s)", (name,)).fetchone()
    assert row is not None
    return row[0]


def summary(bench: Bench) -> dict[str, dict[str, float]]:
    """Return each system's median rates (jobs/s), latency percentiles (ms) and, if it recovered, its
    recovery time (s).
    """
    return {system.name: _medians(bench.results[system.name]) for system in bench.systems}


def _medians(results: SystemResults) -> dict[str, float]:
    medians = {name: statistics.median(values) for name in RATES if (values := results.samples.get(name))}
    if waits := sorted(results.samples.get("latency", [])):
        medians["p50"] = statistics.median(waits)
        medians["p99"] = waits[min(len(waits) - 1, int(len(waits) * 0.99))]
    if results.recovery is not None:
        medians["recovery"] = results.recovery
    return medians


def markdown_report(bench: Bench, run_conditions: dict[str, str], skipped: dict[str, str]) -> str:
    """Return the complete report as Markdown."""
    lines = [
        "No-op jobs per second: medians, with the ratio to Relet on the same database engine in the same run.",
        "",
        *results_table(bench),
        "",
        LEGEND,
        "",
        *context_lines(bench, run_conditions, skipped),
    ]
    return "\n".join(lines).rstrip() + "\n"


def context_lines(bench: Bench, run_conditions: dict[str, str], skipped: dict[str, str]) -> Iterable[str]:
    """Yield the Markdown lines that give context to the results: each system's guarantees and configuration, and the
    machine.
    """
    yield from guarantees_table(bench.systems)
    yield ""
    yield from configuration_table(bench)
    yield ""
    yield "; ".join(f"{name}: {value}" for name, value in run_conditions.items()) + "."
    yield ""
    yield from (f"Not measured: {name}: {reason}." for name, reason in skipped.items())
    yield from (
        f"Failed: {system.title}: {message}."
        for system in bench.systems
        for message in bench.results[system.name].failures
    )


def results_table(bench: Bench) -> Iterable[str]:
    """Yield the Markdown lines of the results table, with one row per system."""
    medians = summary(bench)
    yield from _table(
        ("", *RATES, "start, ms", "recovery, s"),
        [
            (
                system.title,
                *(_rate(medians, system, name) for name in RATES),
                _start(medians[system.name]),
                _recovery(bench.results[system.name]),
            )
            for system in bench.systems
        ],
    )


def _rate(medians: dict[str, dict[str, float]], system: System, name: str) -> str:
    rate = medians[system.name].get(name)
    relet_rate = medians.get(system.baseline, {}).get(name)
    if rate is None:
        return "-"
    ratio = f" ({rate / relet_rate:.2f})" if relet_rate and system.runtime != "relet" else ""
    return f"{rate:,.0f}{ratio}"


def _start(medians: dict[str, float]) -> str:
    return f"{medians['p50']:.1f} / {medians['p99']:.1f}" if "p50" in medians else "-"


def _recovery(results: SystemResults) -> str:
    if results.recovery is not None:
        return f"{results.recovery:.1f}"
    return f"not within {RECOVERY_SECONDS}" if results.recovery_tried else "-"


def guarantees_table(systems: list[System]) -> Iterable[str]:
    """Yield the Markdown lines of the guarantees table, with one column per project, followed by the sources."""
    shown = [
        system for system in systems if system.name != "relet-sqlite" or len(systems) == 1 or not _has_both(systems)
    ]
    answers = [guarantees.guarantees_of(system).answers for system in shown]
    rows = [(question, *(answer[index] for answer in answers)) for index, question in enumerate(guarantees.QUESTIONS)]
    yield from _table(("", *(system.title.split(",")[0] for system in shown)), rows)
    yield ""
    yield "Checked in: " + " ".join(
        f"{system.title.split(',')[0]}: {', '.join(guarantees.guarantees_of(system).checked)}." for system in shown
    )


def _has_both(systems: list[System]) -> bool:
    return {"relet-postgresql", "relet-sqlite"} <= {system.name for system in systems}


def configuration_table(bench: Bench) -> Iterable[str]:
    """Yield the Markdown lines of the table of each system's versions and configuration."""
    yield from _table(
        ("", "version", "configuration"),
        [(system.title, versions(bench.environment, system), system.configuration) for system in bench.systems],
    )


def versions(environment: Environment, system: System) -> str:
    """Return the names and versions of the system's main packages."""
    return ", ".join(f"{package} {environment.version(system, package)}" for package in system.packages)


def json_report(bench: Bench, run_conditions: dict[str, str], skipped: dict[str, str]) -> dict[str, object]:
    """Return all results and conditions as a JSON-serializable dict."""
    return {
        "conditions": run_conditions,
        "skipped": skipped,
        "sides": {
            system.name: {
                "title": system.title,
                "versions": versions(bench.environment, system),
                "configuration": system.configuration,
                "medians": summary(bench)[system.name],
                "samples": dict(bench.results[system.name].samples),
                "recovery": _recovery(bench.results[system.name]),
                "troubles": bench.results[system.name].failures,
                "guarantees": dict(zip(guarantees.QUESTIONS, guarantees.guarantees_of(system).answers, strict=True)),
            }
            for system in bench.systems
        },
    }


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterable[str]:
    yield f"| {' | '.join(head)} |"
    yield "|---" * len(head) + "|"
    for row in rows:
        yield f"| {' | '.join(row)} |"


def page_tables(bench: Bench, run_conditions: dict[str, str], skipped: dict[str, str]) -> dict[str, str]:
    """Return the tables for the manual and this folder's README. Single enqueues and starts are everyday figures."""
    medians = summary(bench)
    rows = [
        (system.title, *(_rate(medians, system, name) for name in PAGE_RATES), _recovery(bench.results[system.name]))
        for system in bench.systems
    ]
    return {
        "peers": "\n".join(_table(("jobs/s", *PAGE_RATES.values(), "recovery, s"), rows)),
        "peer-context": "\n".join(context_lines(bench, run_conditions, skipped)).rstrip(),
    }


def write(file: str, text: str) -> None:
    """Write text to a file, creating its parent directories if needed."""
    Path(file).parent.mkdir(parents=True, exist_ok=True)
    Path(file).write_text(text)
