"""Store the state of circuit breakers.

The methods record job outcomes, grant trial runs ("probes"), and open or close a breaker on request. Each method locks
the breaker's row until the commit, and lets `relet.rules.limits.breaker` compute the new state. Outcomes therefore count in
commit order, and two callers cannot both get the last trial run. A call that changes nothing writes nothing.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from relet.formats.textsafe import storable
from relet.job.job import Claim
from relet.job.stored_texts import AUTOMATIC
from relet.rules.limits.breaker import (
    QUEUE,
    TASK,
    BreakerFacts,
    BreakerRule,
    close_and_reset,
    decode_buckets,
    decode_rule,
    encode_buckets,
    encode_rule,
    force_open,
    queue_breaker,
    record_outcomes,
    record_probe,
    task_breaker,
)
from relet.runtime.clock import SECOND
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Row, Tx, now_in
from relet.store.port.isolation import Selection
from relet.store.port.rows import BreakerRow
from relet.store.port.values import BreakerReport, ClaimRequest, LimitedQueue, ProbeClaim, TurnResult

MAX_WAKE_JOBS = 500
"""The maximum number of postponed jobs that are woken in the transaction that closes their circuit breaker.

The rest are woken by the maintenance task that makes due jobs ready.
"""

WAKE_DELAY_US = SECOND
"""How long the jobs that a circuit breaker has postponed still wait after the breaker closes.

This gives every worker time to learn that the breaker is closed. Until then, a worker may still treat it as open, for
example because of failures that it has not reported yet. Without the delay, that worker would claim and postpone the
same job in a tight loop.
"""


REMOVED = "its removal from the code"
"""The `changed_by` of a breaker that is no longer declared, and therefore not listed.

Its row stays, because postponed jobs are woken through it. Workers with the earlier code may also open it again.
"""


class BreakerMethods(StoreMethods, ABC):
    """The store methods that change circuit breakers. An operator's setting overrides one declared in code."""

    def declare_breakers(self, rules: Mapping[str, BreakerRule], by: str) -> int:
        """Store the rules declared in code, and return the number created or changed. No breaker opens or closes."""
        return sum(self._declare_breaker(name, rules[name], by) for name in sorted(rules))

    @retry_transient
    def _declare_breaker(self, name: str, rule: BreakerRule, by: str) -> bool:
        """Store a breaker's rule, and return whether it changed.

        The rule is usually up to date, so read it before opening a write transaction.
        """
        rows = self._read_rows("breaker_get", breaker=name)
        stored = _breaker_row(rows[0]) if rows else None
        if stored and stored.rule == rule and not _is_removed(stored):
            return False
        with self._db.write() as tx:
            text = encode_rule(rule)
            if tx.run("breaker_new", breaker=name, rule=text, by=storable(by)):
                return True
            if (row := _lock_breaker(tx, name)) and _is_removed(row):
                _write_status(tx, row, row.status, by, now_in(tx))
            return tx.run("breaker_rule", breaker=name, rule=text) > 0

    def remove_breakers(self, names: Collection[str]) -> None:
        """Close these breakers and stop listing them, until they are declared again. Skip any that an operator holds open."""
        for name in sorted(names):
            if any(_can_remove(_breaker_row(row)) for row in self._read_rows("breaker_get", breaker=name)):
                self._remove_breaker(name)

    @retry_transient
    def _remove_breaker(self, name: str) -> None:
        with self._db.write() as tx:
            if (row := _lock_breaker(tx, name)) and _can_remove(row):
                _write_status(tx, row, BreakerFacts(), REMOVED, now_in(tx))

    @retry_transient
    def report_outcomes(self, reports: Sequence[BreakerReport]) -> tuple[BreakerRow, ...]:
        """Record outcomes, with one report per breaker. Return the updated rows of the breakers that exist."""
        rows: list[BreakerRow] = []
        with self._db.write() as tx:
            now = now_in(tx)
            for report in sorted(reports, key=lambda each: each.breaker):
                before = _lock_breaker(tx, report.breaker)
                if before is not None:
                    rows.append(_apply_report(tx, before, report, now))
        return tuple(rows)

    def claim_probe(self, session_id: bytes, request: ClaimRequest, breakers: Collection[str]) -> ProbeClaim:
        """Claim one trial job, to test whether a half-open circuit breaker can close again.

        If several of `breakers` apply to the job, each must be half-open and below its maximum number of trial jobs.
        The job counts toward that maximum for as long as the worker owns it.
        """
        with self._db.write() as tx:
            session = tx.all("session_lock_shared", session_id=session_id)
            now = int(session[0][1] if session else tx.all("session_now")[0][0])
            live = bool(session and session[0][0])
            rows = [row for name in sorted(breakers) if (row := _lock_breaker(tx, name)) is not None]
            free_probes = {row.name: _free_probes(tx, row, now) for row in rows}
            narrowed = _without_full_breakers(request, {name for name in breakers if not free_probes.get(name)})
            claims: tuple[Claim, ...] = ()
            limited: tuple[LimitedQueue, ...] = ()
            if live and session[0][2] and narrowed.lanes and narrowed.tasks:
                claims, limited = self._claim(tx, session_id, replace(narrowed, limit=1), now)
            for claim in claims:
                for name in {task_breaker(claim.task), queue_breaker(claim.queue)} & free_probes.keys():
                    _add_probe(tx, name, claim.job_id, claim.epoch, session_id, None)
            return ProbeClaim(TurnResult(live, now, (), claims, limited), tuple(rows))

    @abstractmethod
    def _claim(
        self, tx: Tx, session_id: bytes, request: ClaimRequest, now: int
    ) -> tuple[tuple[Claim, ...], tuple[LimitedQueue, ...]]:
        """Claim the requested jobs. Return the claims, and the state of each requested queue that has a limit."""

    @retry_transient
    def request_probe(self, breaker: str, token: bytes, for_us: int) -> tuple[bool, BreakerRow | None]:
        """Ask a half-open circuit breaker for permission to make one trial call (a "probe").

        The trial counts as in progress until its outcome is reported, but for at most `for_us`. Returns whether
        permission was granted, and the breaker's row, which is None if there is no such breaker.
        """
        with self._db.write() as tx:
            now = now_in(tx)
            row = _lock_breaker(tx, breaker)
            if row is None:
                return False, None
            granted = _free_probes(tx, row, now) > 0
            if granted:
                _add_probe(tx, breaker, token, 0, None, for_us)
            return granted, row

    def return_probe(self, breaker: str, token: bytes) -> None:
        """Tell a half-open circuit breaker that its trial call was inconclusive, so that it can allow another one."""
        self._write_one("probe_delete", breaker=breaker, token=token, epoch=0)

    @retry_transient
    def open_breaker(self, breaker: str, by: str, reason: str, probe_at: int | None = None) -> BreakerRow | None:
        """Open a circuit breaker until `probe_at`, or until an operator closes it.

        Returns its row, or None if it is unknown.
        """
        with self._db.write() as tx:
            now = now_in(tx)
            if (row := _lock_breaker(tx, breaker)) is None:
                return None
            return _write_status(tx, row, force_open(row.status, now, probe_at, reason), by, now)

    @retry_transient
    def close_breaker(self, breaker: str, by: str, *, forget: bool = False) -> BreakerRow | None:
        """Close a circuit breaker, so that its jobs can run again, and reset its counts.

        With `forget`, also erase its history: how often it has opened, and its last failure.

        Jobs that were postponed while it was open are rescheduled to run soon. If there are many, this call reschedules
        only some. Workers reschedule the rest in the background (see `promote`).
        """
        with self._db.write() as tx:
            now = now_in(tx)
            if (row := _lock_breaker(tx, breaker)) is None:
                return None
            return _write_status(tx, row, BreakerFacts() if forget else close_and_reset(row.status), by, now)


class BreakerReading(StoreMethods):
    """The store methods that read circuit breakers, for operators and workers."""

    def breakers(self) -> list[BreakerRow]:
        """Return all circuit breakers, sorted by name."""
        with self._db.read() as tx:
            rows = map(_breaker_row, tx.all("breaker_all"))
            return [_with_probes(tx, row) for row in rows if not _is_removed(row)]

    def breaker(self, breaker: str) -> BreakerRow | None:
        """Return the circuit breaker with this name, or None."""
        with self._db.read() as tx:
            row = read_breaker(tx, breaker)
        return None if row is None or _is_removed(row) else row


def read_breaker(tx: Tx, breaker: str) -> BreakerRow | None:
    """Return a circuit breaker with its number of active trial runs (probes), or None if it does not exist."""
    rows = tx.all("breaker_get", breaker=breaker)
    return _with_probes(tx, _breaker_row(rows[0])) if rows else None


def tripped(tx: Tx) -> tuple[BreakerRow, ...]:
    """Return the breakers that are open or half-open."""
    return tuple([_breaker_row(row) for row in tx.all("breaker_tripped")])


def wake_postponed(tx: Tx, limit: int) -> None:
    """Reschedule up to `limit` jobs to run soon, because the circuit breakers that postponed them have closed."""
    tx.run("breaker_wake", soon_us=WAKE_DELAY_US, limit=limit)


def wake_selected_postponed(tx: Tx, selection: Selection) -> None:
    """Reschedule the selected jobs to run soon, because the circuit breakers that postponed them have closed."""
    jobs = selection.take(tx.all("isolated_breaker_jobs", limit=selection.read_limit), "job")
    tx.many("isolated_breaker_wake", [{"job_id": job_id, "soon_us": WAKE_DELAY_US} for (job_id,) in jobs])


def _with_probes(tx: Tx, row: BreakerRow) -> BreakerRow:
    return row if row.status.opened_at is None else row._replace(out=_count_active_probes(tx, row.name))


def _count_active_probes(tx: Tx, breaker: str) -> int:
    return int(tx.all("probe_count_active", breaker=breaker)[0][0])


def _is_removed(row: BreakerRow) -> bool:
    return row.changed_by == REMOVED


def _can_remove(row: BreakerRow) -> bool:
    """Return whether a breaker is still in use, and is not one that an operator has opened."""
    return not _is_removed(row) and (row.status.opened_at is None or row.changed_by == AUTOMATIC)


def _lock_breaker(tx: Tx, breaker: str) -> BreakerRow | None:
    """Lock a breaker's row until the commit and return it, or return None if it does not exist."""
    rows = tx.all("breaker_lock", breaker=breaker)
    return _breaker_row(rows[0]) if rows else None


def _breaker_row(row: Row) -> BreakerRow:
    name, rule, failures, buckets, opened_at, probe_at, proved, trips, because, error, *changed = row
    status = BreakerFacts(failures, decode_buckets(buckets), opened_at, probe_at, proved, trips, because, error)
    return BreakerRow(name, decode_rule(rule), status, *changed)


def _apply_report(tx: Tx, before: BreakerRow, report: BreakerReport, now: int) -> BreakerRow:
    """Apply a worker's report to a breaker that the caller has locked, and return its new row."""
    status = before.status
    for verdict in report.verdicts:
        probe = {"breaker": before.name, "token": verdict.token, "epoch": verdict.epoch}
        if tx.all("probe_is_active", **probe):
            status = record_probe(before.rule, status, verdict.passed, now, report.error)
            tx.run("probe_delete", **probe)
    if before.status.opened_at is None:
        status = record_outcomes(before.rule, status, report.outcomes, now, report.error)
    return before if status == before.status else _write_status(tx, before, status, AUTOMATIC, now)


def _write_status(tx: Tx, before: BreakerRow, status: BreakerFacts, by: str, now: int) -> BreakerRow:
    """Store a breaker's new status, and wake its postponed jobs if it has just closed.

    `changed_by` and `changed_at` are updated only when the breaker opens or closes, or when an operator acts. Counting
    an outcome leaves them unchanged.
    """
    is_new_state = (status.opened_at, status.trips) != (before.status.opened_at, before.status.trips) or by != AUTOMATIC
    changed_by, changed_at = (storable(by), now) if is_new_state else (before.changed_by, before.changed_at)
    facts = status._asdict() | {"buckets": encode_buckets(status.buckets)}
    tx.run("breaker_write", **facts, breaker=before.name, by=changed_by, changed_at=changed_at)
    if status.opened_at is None and before.status.opened_at is not None:
        tx.run("probe_clear", breaker=before.name)
        wake_postponed(tx, MAX_WAKE_JOBS)
    return before._replace(status=status, changed_by=changed_by, changed_at=changed_at, revision=before.revision + 1)


def _free_probes(tx: Tx, row: BreakerRow, now: int) -> int:
    """Return how many more probes (trial runs) the circuit breaker allows now."""
    if row.status.free_probe_slots(row.rule, 0, now) == 0:
        return 0
    return row.status.free_probe_slots(row.rule, _count_active_probes(tx, row.name), now)


def _add_probe(tx: Tx, breaker: str, token: bytes, epoch: int, session_id: bytes | None, for_us: int | None) -> None:
    tx.run("probe_sweep", breaker=breaker)
    tx.run("probe_add", breaker=breaker, token=token, epoch=epoch, session_id=session_id, for_us=for_us)


def _without_full_breakers(request: ClaimRequest, full: Collection[str]) -> ClaimRequest:
    """Remove from a request the tasks and queues of the breakers in `full`, which allow no more probes."""
    tasks = {name.removeprefix(TASK) for name in full if name.startswith(TASK)}
    queues = {name.removeprefix(QUEUE) for name in full if name.startswith(QUEUE)}
    lanes = tuple([lane for lane in request.lanes if lane.queue not in queues])
    return replace(request, lanes=lanes, tasks=tuple([task for task in request.tasks if task not in tasks]))
