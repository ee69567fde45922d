"""Performance targets for a machine with two cores, and the likely reasons for missing them."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from benchmarks.core import Measurement

_SQL = "each job takes seven B-tree changes"
_PYTHON = "limited by Python and its GIL"
_DISK = "each transaction waits for the disk and contains few jobs"
_PRODUCER = "each call waits for its own commit"
_UNKNOWN = "missed; the cause is not known"


class Target(NamedTuple):
    """A performance target: a minimum or a maximum for one measurement on one database engine."""

    engine: str
    measurement_name: str
    """The name of the measurement that the target applies to, or a prefix of that name."""
    name: str
    minimum: float | None
    maximum: float | None
    unit: str
    reason_if_missed: str
    """The explanation that is shown if the target is missed."""
    value_of: Callable[[Measurement], float | None] = lambda measurement: measurement.value

    def applies_to(self, measurement: Measurement) -> bool:
        """Return whether the target applies to this measurement."""
        name = measurement.name
        return measurement.engine == self.engine and (
            name == self.measurement_name or name.startswith((f"{self.measurement_name} ", f"{self.measurement_name},"))
        )

    def is_met_by(self, value: float) -> bool:
        """Return whether the value meets the target."""
        return (self.minimum is None or value >= self.minimum) and (self.maximum is None or value <= self.maximum)

    @property
    def text(self) -> str:
        """The target as text for the results table, such as "≥ 150,000 jobs/s"."""
        bound = f"≥ {self.minimum:,g}" if self.minimum is not None else f"≤ {self.maximum:,g}"
        return f"{bound} {self.unit}".rstrip()


def _ratio(measurement: Measurement) -> float | None:
    return measurement.ratio


def _worker_cpu(measurement: Measurement) -> float | None:
    return measurement.worker_us


def _server_cpu(measurement: Measurement) -> float | None:
    return measurement.server_us


def _drain_targets(engine: str, jobs_per_second: float) -> list[Target]:
    full_batches = "drain, one worker process"
    ten = "drain, 10 at a time"
    single = "drain, 1 at a time"
    return [
        Target(
            engine,
            full_batches,
            full_batches,
            jobs_per_second,
            None,
            "jobs/s",
            _PYTHON if engine == "postgres" else f"{_SQL}; {_PYTHON}",
        ),
        Target(engine, full_batches, "ratio of that rate to the raw engine's rate", 0.5, None, "", _PYTHON, _ratio),
        Target(engine, full_batches, "worker CPU time per job", None, 6, "µs", _PYTHON, _worker_cpu),
        Target(engine, ten, ten, 50_000, None, "jobs/s", _DISK),
        Target(engine, single, single, 6_000, None, "jobs/s", _DISK),
    ]


def _other_targets(engine: str) -> list[Target]:
    single = "enqueue, one by one"
    bulk = "enqueue in bulk, ready rows"
    many = "enqueue_many, with encoding"
    p50 = "start on an idle system, p50"
    p99 = "start on an idle system, p99"
    killed = "job of a killed process runs again"
    claim_ratio = "claim time with 1,000,000 waiting jobs, relative to 5,000"
    drain_ratio = "drain rate behind ineligible jobs, relative to none"
    return [
        Target(engine, single, single, 12_000, None, "jobs/s", _PRODUCER),
        Target(
            engine, bulk, bulk, 200_000, None, "jobs/s", "each job writes to `job`, `ready` and the index of `ready`"
        ),
        Target(engine, many, many, 100_000, None, "jobs/s", "the same writes, plus checking and encoding in Python"),
        Target(engine, p50, p50, None, 1.5, "ms", "both the enqueue and the claim must commit first"),
        Target(engine, p99, p99, None, 5, "ms", _UNKNOWN),
        Target(engine, "claim of 100", claim_ratio, None, 1.2, "", _UNKNOWN, _ratio),
        Target(engine, "drain behind", drain_ratio, 0.8, None, "", _UNKNOWN, _ratio),
        Target(engine, f"{killed}, same host", f"{killed}, same host", None, 2, "s", _UNKNOWN),
        Target(
            engine,
            f"{killed}, by its lease alone",
            f"{killed}, by its lease alone",
            None,
            1.5,
            "leases",
            _UNKNOWN,
            _ratio,
        ),
        Target(engine, "idle worker", "idle worker", None, 1, "% CPU", _UNKNOWN),
        Target(engine, "idle worker's memory", "worker's memory", None, 80, "MB", _UNKNOWN),
    ]


TARGETS: tuple[Target, ...] = (
    *_drain_targets("sqlite", 150_000),
    *_other_targets("sqlite"),
    *_drain_targets("postgres", 100_000),
    Target("postgres", "drain, one worker process", "server CPU time per job", None, 8, "µs", _SQL, _server_cpu),
    *_other_targets("postgres"),
    Target(
        "postgres",
        "enqueue and drain under a held snapshot",
        "rate beside an open snapshot, last fifth relative to first fifth",
        0.8,
        None,
        "",
        "deleted rows cannot be vacuumed yet, so scans must skip them",
        _ratio,
    ),
)
"""All performance targets, in the order in which they are printed."""
