"""Keep an action from lifting a budget or a breaker by accident."""

from __future__ import annotations

from shlex import quote

from relet.errors import Refused
from relet.store.port.store import Store


def protection_lifted(store: Store, action: str, name: str) -> str:
    """Return a warning if an action, such as "budgets.lift", would override a budget or a breaker. Otherwise ""."""
    match action:
        case "breakers.close" if (row := store.insights.breaker(name)) and row.status.opened_at is not None:
            return f"This lets all jobs and calls through breaker {name} at once, even if the service is still failing."
        case "budgets.lift":
            return f"This switches budget {name} off until its period ends, so jobs can spend without a limit."
        case _:
            return ""


def refuse_resume_over_budget(store: Store, name: str, key: str | None = None) -> None:
    """Raise Refused if only a budget has stopped the queue `name`, or `key` of the limit `name`."""
    if (budget := store.insights.budget_in_way_of_resume(name, key)) is None:
        return
    subject = f"Queue {name}" if key is None else f"Key {key} of limit {name}" if key else f"Limit {name}"
    raise Refused(
        f"{subject} is stopped by budget {budget}, so it was not resumed. Raise the budget, or let jobs spend without "
        f"a limit until its period ends: relet budgets lift {quote(budget)}{f' --key {quote(key)}' if key else ''}"
    )
