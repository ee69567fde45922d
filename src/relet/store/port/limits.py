"""Store methods for everything that holds jobs back: limits, tenant weights, budgets and circuit breakers.

The rules for all store methods are in `store.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from relet.job import breaker
from relet.job import budget as budgets
from relet.job.limits import QueueRule
from relet.store.port.costs import BudgetAlert
from relet.store.port.rows import BreakerRow
from relet.store.port.values import BreakerReport, ClaimRequest, ProbeClaim


class LimitPort(Protocol):
    """Store methods for limits, weights, budgets and breakers. An operator's setting overrides one declared in code."""

    # ── limits ────────────────────────────────────────────────────────────────────────────────────────────────────
    def limit_queue(self, queue: str, rule: QueueRule, by: str, keep: Collection[str] = ()) -> QueueRule:
        """Set a queue's limit for all workers, effective from the next claim, and return the resulting rule.

        The fields named in `keep` retain their stored values. A rule that limits nothing removes the limit. From now
        on, the limit declared in code is ignored.
        """
        ...

    def forget_queue_limit(self, queue: str) -> bool:
        """Remove a queue's limit until code declares one again. Returns False if there was none."""
        ...

    def declare_queue_limits(self, rules: Mapping[str, QueueRule], by: str) -> int:
        """Store the queue limits declared in code, except where an operator has set one. Returns the number changed."""
        ...

    def set_limit(self, name: str, rule: QueueRule, by: str, keep: Collection[str] = ()) -> QueueRule:
        """Set a per-key concurrency or rate limit, and return the resulting rule.

        The fields named in `keep` retain their stored values. Jobs that are already ready or running are not affected.
        Waiting jobs that the new rule allows are ready when this returns.

        Raises UsageError if `name` is reserved for a queue's own limit (`queue:NAME`).
        """
        ...

    def declare_limits(self, rules: Mapping[str, QueueRule], by: str) -> int:
        """Store the per-key limits declared in code, except where an operator has set one. Returns the number changed.

        Until a limit has been declared or set, the jobs that use it cannot run.
        """
        ...

    def forget_limit(self, name: str, by: str) -> bool:
        """Remove a per-key concurrency or rate limit until code declares it again. Returns False if there was none."""
        ...

    def pause_limit(self, name: str, key: str | None, until: int | None, by: str, reason: str = "") -> bool:
        """Pause the jobs that use a per-key limit, for one key (such as a customer) or for all if `key` is None.

        The pause lasts until the time `until`, or until `resume_limit` if that is None. Jobs that are already ready or
        running continue. Returns False if there is no such limit.
        """
        ...

    def resume_limit(self, name: str, key: str | None, by: str) -> bool:
        """End the pause of a per-key limit, or of one of its keys. Returns False if it was not paused."""
        ...

    # ── shares of tenants ─────────────────────────────────────────────────────────────────────────────────────────
    def set_weight(self, queue: str, tenant: str, weight: int, by: str) -> None:
        """Set how many jobs a tenant may start in this queue for each job of a tenant with weight 1.

        Jobs that already have a position in the queue keep it.
        """
        ...

    def forget_weight(self, queue: str, tenant: str) -> bool:
        """Reset a tenant's weight to 1 until code declares another. Returns False if no weight was set."""
        ...

    def declare_weights(self, weights: Mapping[str, Mapping[str, int]], by: str) -> int:
        """Store the tenant weights declared in code, except where an operator has set one.

        Returns the number changed.
        """
        ...

    # ── budgets ───────────────────────────────────────────────────────────────────────────────────────────────────
    def declare_budgets(self, rules: Mapping[str, budgets.BudgetRule], by: str) -> int:
        """Store the budgets declared in code, except where an operator has set one. Returns the number changed."""
        ...

    def set_budget(self, budget: str, rule: budgets.BudgetRule, by: str) -> None:
        """Create or change a budget, and unblock the jobs that it has blocked.

        If the budget is still used up, the next spending blocks them again.
        """
        ...

    def forget_budget(self, budget: str) -> bool:
        """Remove a budget until code declares it again, and unblock its jobs.

        Returns False if there was no such budget.
        """
        ...

    def lift_budget(self, budget: str, key: str, by: str) -> bool:
        """Exempt one key of a budget (for example one tenant) for the current time window, and unblock its jobs.

        Returns False if the budget had not blocked anything.
        """
        ...

    def take_budget_alerts(self) -> list[BudgetAlert]:
        """Return the pending alerts for budgets that are used up or nearly so.

        Each alert is returned once, to one caller.
        """
        ...

    # ── breakers ──────────────────────────────────────────────────────────────────────────────────────────────────
    def declare_breakers(self, rules: Mapping[str, breaker.BreakerRule], by: str) -> int:
        """Store the circuit breaker rules declared in code, and return the number created or changed.

        This does not open or close any breaker.
        """
        ...

    def report_outcomes(self, reports: Sequence[BreakerReport]) -> tuple[BreakerRow, ...]:
        """Record the successes and failures of runs and calls that circuit breakers guard, with one report per breaker.

        Returns the updated rows of the breakers that exist.
        """
        ...

    def claim_probe(self, session_id: bytes, request: ClaimRequest, breakers: Collection[str]) -> ProbeClaim:
        """Claim one job as a trial run (a "probe"), to test whether a half-open circuit breaker can close again.

        A job qualifies only if all of `breakers` that apply to it are half-open and allow one more concurrent trial. It
        counts as a trial in progress for as long as the worker owns it.
        """
        ...

    def request_probe(self, breaker: str, token: bytes, for_us: int) -> tuple[bool, BreakerRow | None]:
        """Ask a half-open circuit breaker for permission to make one trial call (a "probe").

        The trial counts as in progress until its outcome is reported, but for at most `for_us`. Returns whether
        permission was granted, and the breaker's row, which is None if there is no such breaker.
        """
        ...

    def return_probe(self, breaker: str, token: bytes) -> None:
        """Give back the permission for a circuit breaker's probe (trial call), because the call showed neither success
        nor failure.
        """
        ...

    def open_breaker(self, breaker: str, by: str, reason: str, probe_at: int | None = None) -> BreakerRow | None:
        """Open a circuit breaker until `probe_at`, or until an operator closes it.

        Returns its row, or None if it is unknown.
        """
        ...

    def close_breaker(self, breaker: str, by: str, *, forget: bool = False) -> BreakerRow | None:
        """Close a circuit breaker and reset its counts. With `forget`, also clear how often it has opened and its last
        failure.

        The jobs that the breaker has postponed are rescheduled to run soon. This call reschedules some of them, and
        `promote` reschedules the rest.
        """
        ...
