"""A store on several machines: whether one may fail, and whether their clocks agree."""

from __future__ import annotations

from relet.operations.doctor.engine import SKEW_US
from relet.operations.doctor.findings import Findings, Patient, bad, ok, warning
from relet.records.cluster import ClusterHealth
from relet.runtime.clock import SECOND
from relet.store.survey import survey

_NEXT = "relet cluster health"


def check_nodes(patient: Patient) -> Findings:
    """Says nothing of a store that has one."""
    found = ClusterHealth.of(survey(patient.settings.url))
    if len(found.nodes) == 1:
        return
    if found.may_fail:
        yield ok("nodes", found.summary)
    else:
        yield (warning if found.is_healthy else bad)("nodes", found.summary, _NEXT)
    yield from (warning("nodes", sentence, _NEXT) for sentence in found.advice)
    clocks = sorted(
        (one.clock_offset_seconds, one.address) for one in found.nodes if one.clock_offset_seconds is not None
    )
    if clocks and (apart := clocks[-1][0] - clocks[0][0]) > SKEW_US / SECOND:
        said = f"the clock of {clocks[-1][1]} is {apart:.0f} s ahead of that of {clocks[0][1]}"
        yield warning("clocks", said, "leases are safe, due times are not: run a time service on every node")
