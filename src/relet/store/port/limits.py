"""Store methods for everything that holds jobs back: limits, tenant weights, budgets and circuit breakers.

The rules for all store methods are in `store.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from relet.rules.costs import budget as budgets
from relet.rules.limits import breaker
from relet.rules.limits.limits import QueueRule
from relet.rules.limits.queue_declaration import QueueDeclaration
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
        """Delete a queue's concurrency and rate limits. Returns False if the queue had none.

        The application's code can declare the limits again later.
        """
        ...

    def declare_queue_limits(self, rules: Mapping[str, QueueRule], by: str) -> int:
        """Store the queue limits declared in code, except where an operator has set one. Returns the number changed."""
        ...

    def declare_queue_options(self, queues: Mapping[str, QueueDeclaration]) -> None:
        """Store the options that code declares for these queues. An operator's `max_wait` still takes precedence."""
        ...

    def set_max_wait(self, queue: str, max_wait_us: int | None) -> None:
        """Set how long a queue's jobs may wait, or remove that with None. The value in code is ignored from now on."""
        ...

    def forget_max_wait(self, queue: str) -> None:
        """Undo `set_max_wait`, so that the value in code applies again."""
        ...

    def set_limit(self, name: str, rule: QueueRule, by: str, keep: Collection[str] = ()) -> QueueRule:
        """Set a concurrency or rate limit that is counted per key, such as a customer id. Return the saved rule.

        `keep` names the fields of the rule to leave unchanged. If the new rule has room for waiting jobs, this call
        makes them ready. Jobs that are already ready or running are not affected.

        Raises UsageError if `name` has the form `queue:NAME`, which is reserved for the limits of queues.
        """
        ...

    def declare_limits(self, rules: Mapping[str, QueueRule], by: str) -> int:
        """Store the named concurrency and rate limits that are declared in code, and return the number changed.

        A limit that an operator has set is kept. Until a limit has been declared or set, the jobs that use it cannot
        run.
        """
        ...

    def forget_limit(self, name: str, by: str) -> bool:
        """Remove a named concurrency or rate limit. Returns False if there was none.

        The limit comes back if the app's code declares it again.
        """
        ...

    def pause_limit(self, name: str, key: str | None, until: int | None, by: str, reason: str = "") -> bool:
        """Pause the jobs that use a per-key limit, for one key (such as a customer) or for all if `key` is None.

        The pause lasts until the time `until`, or until `resume_limit` if that is None. Jobs that are already ready or
        running continue. If an exhausted budget pauses the key until after `until`, the key shows the budget's pause.
        Returns False if there is no such limit.
        """
        ...

    def resume_limit(self, name: str, key: str | None, by: str) -> bool:
        """Undo `pause_limit`, so that the jobs which use this concurrency or rate limit can start again.

        `key` is one key of the limit, such as a customer, or None for the whole limit. Returns False if there was no
        such pause. An exhausted budget still pauses the key afterwards, unless only budgets had paused it.
        """
        ...

    # ── shares of tenants ─────────────────────────────────────────────────────────────────────────────────────────
    def set_weight(self, queue: str, tenant: str, weight: int, by: str) -> None:
        """Set a tenant's share of a queue. With weight 3, it starts three jobs for each job of a tenant with weight 1.

        Jobs that already have a position in the queue keep it.
        """
        ...

    def forget_weight(self, queue: str, tenant: str) -> bool:
        """Reset a tenant's share of a queue to the default weight of 1, until code declares another.

        Returns False if no weight was set.
        """
        ...

    def declare_weights(self, weights: Mapping[str, Mapping[str, int]], by: str) -> int:
        """Store the weights that code declares for dividing queues among tenants, and return the number changed.

        The other weights that code has declared for these queues are deleted. A weight that an operator has set is kept.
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
        """Delete a spending budget, and unblock the jobs that it held back. Returns False if it did not exist.

        The application's code can declare the budget again later.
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

    def remove_breakers(self, names: Collection[str]) -> None:
        """Close these breakers and stop listing them, until they are declared again. Skip any that an operator holds open."""
        ...

    def report_outcomes(self, reports: Sequence[BreakerReport]) -> tuple[BreakerRow, ...]:
        """Record the successes and failures of runs and calls that circuit breakers guard, with one report per breaker.

        Returns the updated rows of the breakers that exist.
        """
        ...

    def claim_probe(self, session_id: bytes, request: ClaimRequest, breakers: Collection[str]) -> ProbeClaim:
        """Claim one trial job, to test whether a half-open circuit breaker can close again.

        If several of `breakers` apply to the job, each must be half-open and below its maximum number of trial jobs.
        The job counts toward that maximum for as long as the worker owns it.
        """
        ...

    def request_probe(self, breaker: str, token: bytes, for_us: int) -> tuple[bool, BreakerRow | None]:
        """Ask a half-open circuit breaker for permission to make one trial call (a "probe").

        The trial counts as in progress until its outcome is reported, but for at most `for_us`. Returns whether
        permission was granted, and the breaker's row, which is None if there is no such breaker.
        """
        ...

    def return_probe(self, breaker: str, token: bytes) -> None:
        """Tell a half-open circuit breaker that its trial call was inconclusive, so that it can allow another one."""
        ...

    def open_breaker(self, breaker: str, by: str, reason: str, probe_at: int | None = None) -> BreakerRow | None:
        """Open a circuit breaker until `probe_at`, or until an operator closes it.

        Returns its row, or None if it is unknown.
        """
        ...

    def close_breaker(self, breaker: str, by: str, *, forget: bool = False) -> BreakerRow | None:
        """Close a circuit breaker, so that its jobs can run again, and reset its counts.

        With `forget`, also erase its history: how often it has opened, and its last failure.

        Jobs that were postponed while it was open are rescheduled to run soon. If there are many, this call reschedules
        only some. Workers reschedule the rest in the background (see `promote`).
        """
        ...
