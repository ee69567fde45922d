"""Say which protection an action lifts, so that the dashboard and the commands can ask first."""

from __future__ import annotations

from relet.store.port.store import Store


def protection_lifted(store: Store, action: str, name: str, key: str | None = None) -> str:
    """Return a warning if an action, such as "queues.resume", would override a budget or a breaker. Otherwise ""."""
    insights = store.insights
    match action:
        case "breakers.close" if (row := insights.breaker(name)) and row.status.opened_at is not None:
            return f"This lets all jobs and calls through breaker {name} at once, even if the service is still failing."
        case "budgets.lift":
            budget = name
        case "queues.resume":
            budget = insights.budget_lifted_by_resume(name)
        case "limits.resume" if key is not None:
            budget = insights.budget_lifted_by_resume(name, key)
        case _:
            return ""
    return (
        f"This switches budget {budget} off until its period ends, so jobs can spend without a limit." if budget else ""
    )
