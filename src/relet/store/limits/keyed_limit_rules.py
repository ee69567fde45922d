"""Set, declare, remove and read keyed limits while workers run.

A keyed limit is a concurrency or rate limit that applies separately to each key, for example to each customer. After a
change, waiting jobs that the limit now allows become ready at once.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial

from relet.errors import UsageError
from relet.rules.limits.keyed_limits import GateKey, KeyedLimit
from relet.rules.limits.limits import QueueRule, default_rule, queue_of
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Row, Tx, now_in
from relet.store.db.script import run_script
from relet.store.limits.keyed_limits import lock_gates_and_rules, pass_gates, tallies_at
from relet.store.limits.queue_limits import UNDECLARED, QueueLimitMethods, change_rule, reset_rule, rule_of
from relet.store.port.isolation import Selection
from relet.store.port.page import ANY_TEXT, page_size
from relet.store.port.rows import GateRow, LimitRow
from relet.store.port.values import VerifyResult

MAX_KEYS_TO_RECHECK = 100
"""The most keys (such as customers) whose waiting jobs are rechecked at once when a per-key limit changes.

Background maintenance rechecks the remaining keys within a second.
"""

COUNT_CAP = 10_000


class KeyedLimitMethods(QueueLimitMethods):
    """The store methods that change per-key concurrency and rate limits. An operator's setting overrides one declared
    in code.
    """

    def set_limit(self, name: str, rule: QueueRule, by: str, keep: Collection[str] = ()) -> QueueRule:
        """Set a concurrency or rate limit that is counted per key, such as a customer id. Return the saved rule.

        `keep` names the fields of the rule to leave unchanged. If the new rule has room for waiting jobs, this call
        makes them ready. Jobs that are already ready or running are not affected.

        Raises UsageError if `name` has the form `queue:NAME`, which is reserved for the limits of queues.
        """
        if queue_of(name) is not None:
            raise UsageError(
                f"The name {name!r} is reserved for a queue's own limit. Nothing was changed. To change the limit of "
                "a queue, use `relet queues limit` or app.queues[…].limit(…)."
            )
        stored_rule = self._change_limit(name, rule, by, keep)
        self._admit_waiting_jobs()
        return stored_rule

    @retry_transient
    def _change_limit(self, name: str, rule: QueueRule, by: str, keep: Collection[str]) -> QueueRule:
        with self._db.write() as tx:
            return change_rule(tx, name, rule, by, keep)

    def declare_limits(self, rules: Mapping[str, QueueRule], by: str) -> int:
        """Store the named concurrency and rate limits that are declared in code, and return the number changed.

        A limit that an operator has set is kept. Until a limit has been declared or set, the jobs that use it cannot
        run.
        """
        changed = sum(self._declare_limit(name, rules[name], by) for name in sorted(rules))
        if changed:
            self._admit_waiting_jobs()
        return changed

    def forget_limit(self, name: str, by: str) -> bool:
        """Remove a named concurrency or rate limit. Returns False if there was none.

        The limit comes back if the app's code declares it again.
        """
        existed = self._forget_limit(name, by)
        self._admit_waiting_jobs()
        return existed

    @retry_transient
    def _forget_limit(self, name: str, by: str) -> bool:
        with self._db.write() as tx:
            return reset_rule(tx, name, by)

    def verify_slots(self, after: bytes, limit: int) -> VerifyResult:
        """Repair concurrency limits by freeing leaked slots, so that waiting jobs can run.

        A slot has leaked if its job is neither ready nor running. One call checks up to `limit` jobs that hold slots,
        starting after the job id `after`.
        """
        with self._db.read() as tx:
            page = tx.all("repair_slots_page", past=after, limit=limit)
            if not page:
                return VerifyResult((), None)
            bounds = {"past": after, "least": page[0][0]}
            lost_slots = tx.all("repair_find_lost_slots", **bounds)
        freed = (
            self._write_batch("slots to repair", partial(_free_lost_slots, lost_slots, bounds)) if lost_slots else []
        )
        return VerifyResult(tuple(job_id for batch in freed for job_id in batch), bounds["least"])

    def _admit_waiting_jobs(self) -> None:
        # Ignore errors, because the change to the limit is already committed.
        # If unblocking the waiting jobs fails here, a worker tries again later and reports any error.
        with suppress(Exception):
            self.promote(MAX_KEYS_TO_RECHECK)

    @abstractmethod
    def promote(self, limit: int) -> list[tuple[str, int]]:
        """Move up to `limit` due jobs to `ready`. See `MaintenanceMethods.promote`."""


def _free_lost_slots(slots: Sequence[Row], bounds: Mapping[str, bytes], tx: Tx, selection: Selection) -> list[bytes]:
    """Free leaked slots of concurrency and rate limits, and return the ids of the jobs that held them.

    A slot has leaked if its job is neither ready nor running. `slots` lists the candidates as (limit name, key, job
    id). Each is checked again under the limit's lock before it is freed.
    """
    chosen = selection.take(slots, "job", lambda slot: slot[2])
    run_script(tx, lock_gates_and_rules((name, key) for name, key, _ in chosen))
    still_lost = {job_id for *_, job_id in tx.all("repair_find_lost_slots", **bounds)}
    lost = sorted(still_lost & {job_id for *_, job_id in chosen})
    run_script(tx, pass_gates((), lost))
    return lost


class KeyedLimitReading(StoreMethods):
    """The store methods that read per-key concurrency and rate limits, and their usage.

    Jobs are counted only up to `cap`, so a count equal to `cap` means "at least this many".
    """

    def limits(self, cap: int = COUNT_CAP) -> list[LimitRow]:
        """Return all per-key concurrency and rate limits. Their jobs are counted only up to `cap`."""
        return [_limit_row(row) for row in self._read_rows("insight_limits", rule=ANY_TEXT, cap=cap)]

    def limit(self, name: str, cap: int = COUNT_CAP) -> LimitRow | None:
        """Return the per-key concurrency or rate limit with this name, or None."""
        rows = self._read_rows("insight_limits", rule=name, cap=cap) if name else []
        return _limit_row(rows[0]) if rows else None

    def limit_keys(self, name: str, after: str | None = None, limit: int = 50) -> list[GateRow]:
        """Return one page of the usage of a concurrency or rate limit, with a row for each key (such as a customer id).

        To get the next page, pass the last row's key as `after`.
        """
        with self._db.read() as tx:
            keys = [(name, key) for (key,) in tx.all("insight_keys", rule=name, after=after, limit=page_size(limit))]
            return gate_rows(tx, keys)


def gate_rows(tx: Tx, keys: list[GateKey], cap: int = COUNT_CAP) -> list[GateRow]:
    """Return the current usage of concurrency or rate limits that apply per key, for example per customer.

    Each item of `keys` is a (limit name, key) pair.
    """
    now = now_in(tx)
    rows: list[GateRow] = []
    for name, key in keys:
        rule, limit_pause, declared = _read_rule(tx, name)
        usage = tx.all("insight_gate", limit_name=name, key=key, cap=cap)[0]
        tallies = run_script(tx, tallies_at({(name, key): rule}, now))[name, key]
        until, pause_reason = max(limit_pause, (usage[0] or 0, usage[1] or ""))
        gate = KeyedLimit((name, key), rule, now, until or None, int(usage[2]), tallies)
        status = gate.used, gate.opens_at, gate.paused_until, pause_reason, declared
        rows.append(GateRow(name, key, rule, gate.slots, int(usage[3]), *status))
    return rows


def _read_rule(tx: Tx, name: str) -> tuple[QueueRule, tuple[int, str], bool]:
    """Read a concurrency or rate limit that applies separately to each key, such as each customer.

    Returns (settings, pause, whether the limit is defined). During a pause, the limit lets no job through for any key.
    The pause is given as (end time, reason), or (0, "") if there is none.
    """
    rows = tx.all("limit_get_with_pause", rule=name)
    if not rows:
        return default_rule(name) or QueueRule(), (0, ""), True
    *_, paused_until, reason, origin = rows[0]
    return rule_of(rows[0]), (paused_until or 0, reason or ""), origin != UNDECLARED


def _limit_row(row: Row) -> LimitRow:
    return LimitRow(row[0], rule_of(row[1:]), *row[4:])
