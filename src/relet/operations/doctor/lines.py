"""Lines of order keys: that none is blocked."""

from __future__ import annotations

from relet.operations.doctor.findings import Findings, Patient, warning
from relet.records.words import plural

LOOKED_AT = 20


def check_lines(patient: Patient) -> Findings:
    """No dead job holds up its line."""
    if found := patient.insights.lines(limit=LOOKED_AT, blocked=True):
        many = f"{'at least ' if len(found) == LOOKED_AT else ''}{plural(len(found), 'line')}"
        yield warning("lines", f"dead jobs block {many}, such as {found[0].key}", "relet lines ls --blocked")
