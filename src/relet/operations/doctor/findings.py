"""Define the input of the checks of `relet doctor`, and their results, which are called findings."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from relet.formats.textsafe import one_line
from relet.operations.problems.find import describe_problem
from relet.operations.problems.kinds import Problem
from relet.operations.problems.snapshot import Snapshot
from relet.records.record import safe_text
from relet.records.status import Finding
from relet.settings import Settings
from relet.store.port.store import Insights, Store
from relet.store.schema import SchemaState

Findings = Iterator[Finding]

CELERY_ADVICE_CHECK = "celery use"
"""The check for features of Celery that may behave differently. Its warnings do not fail `relet doctor --strict`."""


class DoctorInput(msgspec.Struct, frozen=True):
    """The input of every check: the settings, and a snapshot of the store's state."""

    settings: Settings
    store: Store
    health: Mapping[str, Any]
    """The diagnostic values that the database reports, such as its version.

    Values that this engine does not provide are absent.
    """
    schema: SchemaState
    now: int
    """The store's wall-clock time, in microseconds since the epoch."""
    skew_us: int
    """The store's clock minus this host's clock, estimated from one round trip."""
    round_trip_us: int
    """How long the query for the store's clock took. The measured clock difference may be off by this much."""
    snapshot: Snapshot

    @property
    def insights(self) -> Insights:
        return self.store.insights


def ok(check: str, message: str) -> Finding:
    return _finding(check, "ok", message, "")


def note(check: str, message: str, advice: str = "") -> Finding:
    return _finding(check, "note", message, advice)


def warning(check: str, message: str, advice: str) -> Finding:
    """Return a finding for something that works now but may cause trouble later."""
    return _finding(check, "warning", message, advice)


def bad(check: str, message: str, advice: str) -> Finding:
    """Return a finding for a problem that an operator should fix now."""
    return _finding(check, "bad", message, advice)


def problem_finding(check: str, problem: Problem, level: str) -> Finding:
    """Return the finding that shows a problem together with its effects."""
    info = describe_problem(problem)
    return Finding(check, level, "; ".join((info.what, *info.effects)), info.next, info.key, info.since)


def _finding(check: str, level: str, message: str, advice: str) -> Finding:
    return Finding(check=check, level=level, found=safe_text(message), next=one_line(advice))
