"""The read-only side of the store's interface, which serves the dashboard, the CLI and the API."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Protocol

from relet.job.state import State
from relet.rules.costs.budget import BudgetUsage
from relet.store.port.adapters import Relative
from relet.store.port.admin import AdminInsights
from relet.store.port.costs import BudgetRow, BudgetUsageRow, CostFilter, CostRow
from relet.store.port.dependencies import BatchRow, EdgeRow, ParentRow
from relet.store.port.flows import FlowInsights
from relet.store.port.inbox import InboxInsights
from relet.store.port.metrics import MetricsInsights
from relet.store.port.order import OrderInsights
from relet.store.port.page import SearchResult
from relet.store.port.problems import ProblemInsights
from relet.store.port.rows import (
    AttemptRow,
    BreakerRow,
    DeadFilter,
    DeadRow,
    FiringRow,
    GateRow,
    JobFilter,
    JobRow,
    LeaseRow,
    LimitRow,
    MutedRow,
    QueueRow,
    ScheduleCountsRow,
    ScheduleRow,
    SessionRow,
    ShareRow,
)
from relet.store.port.values import JobUsage, LogLine
from relet.store.port.webhooks import WebhookInsights

if TYPE_CHECKING:
    from relet.rules.why.jobs import JobSituation
    from relet.rules.why.schedule import ScheduleSituation


class Insights(
    FlowInsights,
    OrderInsights,
    AdminInsights,
    MetricsInsights,
    WebhookInsights,
    InboxInsights,
    ProblemInsights,
    Protocol,
):
    """Read-only queries for inspecting the store. They are bounded, use keyset pagination, and never block a worker."""

    def time_limit(self, us: int) -> AbstractContextManager[None]:
        """Limit the total time of all reads in the block to `us`. A read that exceeds it is aborted with Contended."""
        ...

    def job(self, job_id: bytes) -> JobRow | None:
        """Return one job in any state, or None if it does not exist."""
        ...

    def job_by_alias(self, alias: bytes) -> JobRow | None:
        """Return the job that was kept when a job with this id was relayed from an outbox as its duplicate, or None."""
        ...

    def jobs_by_external_id(self, external_id: str, limit: int = 1000) -> list[bytes]:
        """Return the ids of the jobs to which another task library has given this id, the newest first."""
        ...

    def jobs_related_to(self, external_id: str, limit: int) -> list[bytes]:
        """Return the ids of the jobs that have this id among their `related_ids`, the oldest first.

        Some of them may have been deleted, or never committed.
        """
        ...

    def relatives(self, ids: Sequence[bytes]) -> list[Relative]:
        """Return those of these jobs that exist, the oldest first, without reading their arguments."""
        ...

    def dead_ids_from(self, least: bytes, limit: int) -> list[bytes]:
        """Return the first dead jobs whose id is at least `least`."""
        ...

    def count_fields(self, key: str) -> int:
        """Return the number of fields in a key of a Celery chord, mostly from its counter."""
        ...

    def ended_among(self, ids: Sequence[bytes]) -> set[bytes]:
        """Return the ids of the jobs and batches in `ids` that have ended or do not exist."""
        ...

    def jobs(self, wanted: JobFilter) -> list[JobRow]:
        """Return a page of the jobs that match the filter, newest first."""
        ...

    def attempts(self, job_id: bytes) -> list[AttemptRow]:
        """Return the finished runs of a job, oldest first, including the successful one."""
        ...

    def logs(self, job_id: bytes, after: tuple[int, int], limit: int) -> list[LogLine]:
        """Return a job's log lines after the cursor `after`, which is (run number, line number within that run)."""
        ...

    def chunk_of(self, job_id: bytes, task: str, started_at: int, ended_at: int) -> list[bytes]:
        """Return the items of the last call that a job shared with others in its run between these times, in order.

        The search is bounded. The result is also empty if the call's record is far from this job, or was deleted.
        """
        ...

    def usage(self, job_id: bytes, after: tuple[int, int] = (0, -1)) -> list[JobUsage]:
        """Return up to 10,000 of the resource usage entries that a job has reported, from all attempts.

        `after` is the paging cursor: (run number, entry number within that run).
        """
        ...

    def spent(self, wanted: CostFilter) -> list[CostRow]:
        """Return cost totals, filtered and grouped as the filter specifies."""
        ...

    def budgets(self) -> list[BudgetRow]:
        """Return all budgets, sorted by name."""
        ...

    def budget(self, name: str) -> BudgetRow | None:
        """Return the budget with this name, or None."""
        ...

    def budgets_pausing(self, limit: str, key: str) -> list[str]:
        """Return the names of the exhausted budgets that decide until when this key of a limit is paused."""
        ...

    def budget_lifted_by_resume(self, name: str, key: str | None = None) -> str | None:
        """Return the used-up budget that a resume would override: of the queue `name`, or of `key` of the limit `name`."""
        ...

    def budget_use(self, budget: str, key: str) -> BudgetUsage | None:
        """Return how much of a budget one key (for example one tenant) has used, in the latest time window with
        spending.
        """
        ...

    def budget_uses(self, budget: str, after: str | None = None, limit: int = 50) -> list[BudgetUsageRow]:
        """Return a page of a budget's usage per key (for example per tenant), starting after the key `after`.

        Each row covers the latest time window in which that key had spending.
        """
        ...

    def parents(self, job_id: bytes, limit: int = 100) -> list[EdgeRow]:
        """Return the dependencies that a job waits for or has waited for, unresolved ones first."""
        ...

    def children(self, node_id: bytes, limit: int = 100) -> list[EdgeRow]:
        """Return one dependency row for each job that depends on this job or batch, oldest first."""
        ...

    def skipped_dependents(self, job_ids: Sequence[bytes]) -> set[bytes]:
        """Return the jobs that depend on these jobs, even indirectly, and were cancelled because a dependency failed."""
        ...

    def results(self, job_id: bytes) -> list[ParentRow]:
        """Return the results of all parents of a job, in the order in which the job named them."""
        ...

    def batch(self, batch_id: bytes) -> BatchRow | None:
        """Return one batch with its job counts, or None."""
        ...

    def batches(
        self, label: str = "", only_open: bool = False, before: bytes | None = None, limit: int = 50
    ) -> list[BatchRow]:
        """Return a page of batches, newest first."""
        ...

    def members(self, batch_id: bytes, state: str = "", after: bytes | None = None, limit: int = 50) -> list[bytes]:
        """Return a page of a batch's job ids, oldest first.

        `state` is open, dead, succeeded, cancelled, or empty for all.
        """
        ...

    def limits(self, cap: int = 10_000) -> list[LimitRow]:
        """Return all per-key concurrency and rate limits. Their jobs are counted only up to `cap`."""
        ...

    def limit(self, name: str, cap: int = 10_000) -> LimitRow | None:
        """Return the per-key concurrency or rate limit with this name, or None."""
        ...

    def limit_keys(self, name: str, after: str | None = None, limit: int = 50) -> list[GateRow]:
        """Return one page of the usage of a concurrency or rate limit, with a row for each key (such as a customer id).

        To get the next page, pass the last row's key as `after`.
        """
        ...

    def shares(self, queue: str, cap: int = 100_000) -> list[ShareRow]:
        """Return up to 500 tenants of a queue, sorted by their number of ready jobs, highest first."""
        ...

    def dead_letter(self, job_id: bytes) -> DeadRow | None:
        """Return one dead letter, resolved or not, or None if the job is not dead."""
        ...

    def dead(self, wanted: DeadFilter) -> list[DeadRow]:
        """Return a page of the dead letters that match the filter, newest first."""
        ...

    def dead_count(self, wanted: DeadFilter, cap: int = 100_000) -> int:
        """Count the dead letters that match the filter, up to `cap`. The filter's `limit` is ignored."""
        ...

    def dead_stats(self, cap: int = 100_000) -> list[tuple[str, int, int]]:
        """Return (queue, total, resolved) counts over the newest `cap` dead letters."""
        ...

    def failures(self, task: str = "", queue: str = "", cap: int = 10_000) -> list[tuple[bytes, str, str, int]]:
        """Return (job id, task, start of the error text, failure time) of unresolved dead letters, newest first.

        At most `cap` are read. `relet.rules.monitoring.cause` groups them into failure causes.
        """
        ...

    def recent_dead_jobs(
        self, task: str, queue: str, since_at: int, limit: int
    ) -> list[tuple[str, str, str, str | None]]:
        """Return (task, error, args, options) of the newest unresolved dead letters that failed since `since_at`.

        An empty `task` or `queue` matches any name.
        """
        ...

    def muted(self) -> list[MutedRow]:
        """Return the failure causes whose dead letters are resolved automatically ("muted"), most recently
        muted first.
        """
        ...

    def window(self, before: bytes | None, count: int, state: State | None = None) -> bytes | None:
        """Return the job id at which a newest-first search must stop, so that it scans only `count` jobs.

        Counting starts at the job id `before`, or at the newest job if `before` is None. Returns None if there are not
        enough jobs.

        If `state` is given, only jobs in that state are counted. Succeeded and cancelled jobs are counted together. The
        query reads only an index.
        """
        ...

    def job_ids_ending(self, digits: str, least: bytes | None, before: bytes | None) -> list[bytes]:
        """Return up to 100 job ids that end in `digits`, a hexadecimal string of at most twelve characters.

        The search covers the range `least <= id < before`, and reads only an index.
        """
        ...

    def unused_features(self) -> frozenset[str]:
        """Return the names of the features that have no data in this store.

        The possible names are "flows", "batches", "lines" (order keys), "routines" (schedules), "limits", "webhooks",
        "costs" and "bulk" (bulk actions).
        """
        ...

    def standby_undos(self, cap: int) -> int:
        """Count the idle jobs that were created in advance to undo a flow if it fails. Examines at most `cap` jobs."""
        ...

    def search(self, text: str, before: bytes | None = None, window: int = 1_000) -> SearchResult:
        """Search the task names, arguments and errors of jobs for `text`, newest job first.

        One call examines at most `window` jobs, all older than the job id `before`. ASCII letters match regardless of
        case.
        """
        ...

    def queues(self, cap: int = 100_000) -> list[QueueRow]:
        """Return every queue that has jobs or is paused, closed or limited, by name.

        `dead` counts unresolved dead letters, and `held` describes the jobs that are due but held back.
        """
        ...

    def queue(self, name: str, cap: int = 100_000) -> QueueRow:
        """Return one queue with its job counts. Counting stops at `cap`. A queue that was never used is returned as
        empty.
        """
        ...

    def due_queues(self, cap: int = 10_000) -> set[str]:
        """Return the queues with work that is due, but that only a worker can make ready.

        Examples are a delayed job, a schedule, a flow whose event has come, and a job whose rate limit has room again.
        """
        ...

    def counts(self, cap: int = 100_000) -> dict[State, int]:
        """Count the jobs in each state, up to a maximum of `cap` per state.

        Succeeded and cancelled jobs share one maximum: only the newest `cap` finished jobs are counted.
        """
        ...

    def schedules(self, kind: str = "") -> list[ScheduleRow]:
        """Return all schedules, or all of one kind, sorted by name."""
        ...

    def schedule_page(self, kind: str, search: str, after: str, limit: int | None) -> list[ScheduleRow]:
        """Return the schedules of one kind whose name contains `search` and sorts after `after`, sorted by name.

        ASCII letters match regardless of case. If `limit` is None, all of them are returned.
        """
        ...

    def schedule(self, schedule: str) -> ScheduleRow | None:
        """Return the schedule with this name, or None."""
        ...

    def schedule_counts(self) -> ScheduleCountsRow:
        """Count the schedules by status."""
        ...

    def firings(self, schedule: str, before: int | None = None, limit: int = 50) -> list[FiringRow]:
        """Return what happened at each due time of a schedule before `before` (job created or skipped),
        newest first.
        """
        ...

    def breakers(self) -> list[BreakerRow]:
        """Return all circuit breakers, sorted by name."""
        ...

    def breaker(self, breaker: str) -> BreakerRow | None:
        """Return the circuit breaker with this name, or None."""
        ...

    def session(self, session_id: bytes) -> SessionRow | None:
        """Return the record that a worker created when it registered, or None if it does not exist.

        Two fields are not filled in, because they come from other tables:

        - `held`: how many jobs the worker is running.
        - `holder`: which worker is active, if this one belongs to an active/standby group.
        """
        ...

    def sessions(self, ended_within_us: int = 0) -> list[SessionRow]:
        """Return the registered workers, even if their lease has expired, and those that stopped recently.

        A stopped worker is included if its session ended within the last `ended_within_us`.
        """
        ...

    def leases(self, limit: int = 1000) -> list[LeaseRow]:
        """Return the jobs that workers are currently running, the earliest claimed first."""
        ...

    def why(self, job_id: bytes) -> JobSituation | None:
        """Return all facts that determine whether a job can run now, from one snapshot, or None if there is no such
        job.

        `relet.rules.why.jobs` turns them into an explanation.
        """
        ...

    def why_schedule(self, schedule: str) -> ScheduleSituation | None:
        """Return all facts that determine whether a schedule creates a job now, or None if it does not exist.

        `relet.rules.why.schedule` turns them into an explanation.
        """
        ...

    def has_move_record(self) -> bool:
        """Return whether this store's data is being moved to or from another database.

        If the store already accepts work, True means that the history of finished jobs is not fully copied yet.
        """
        ...

    def schema(self) -> tuple[int, int]:
        """Return the schema version, and the oldest schema version that code must support in order to write to the
        store.
        """
        ...

    def catch_up(self) -> bool:
        """Wait until this copy of the database has every acknowledged write. Return whether it may have been behind.

        Call this before reporting that something does not exist, and read again if the result is True. Only a cluster
        node can be behind. Raises StoreUnavailable if the node cannot catch up.
        """
        ...

    def health(self, cap: int = 100_000) -> dict[str, Any]:
        """Return the facts that `relet doctor` checks.

        Every engine provides `now`, `capped_at`, `oldest_ready_at`, `next_due_at`, `dead_unresolved`, `dead_oldest_at`,
        `sessions_live`, `sessions_lapsed`, `claims_expired`, `queues_paused`, `queues_closed`, `schema_version` and
        `schema_floor`. Each engine adds its own facts: name, version, durability, sizes, clock offset, connection
        pooler and file system.
        """
        ...
