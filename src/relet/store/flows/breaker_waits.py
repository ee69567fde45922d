"""Find the flow steps that no longer have to wait for the circuit breaker that postponed them."""

from __future__ import annotations

from collections.abc import Iterable

from relet.job.steps import StepRow, awaited_breaker
from relet.store.port.store import Insights


def closed_breakers(insights: Insights, rows: Iterable[StepRow]) -> set[str]:
    """Return the names of the circuit breakers that have postponed any of these steps, and have closed since."""
    breakers = map(insights.breaker, set(filter(None, map(awaited_breaker, rows))))
    return {breaker.name for breaker in breakers if breaker is not None and breaker.status.opened_at is None}
