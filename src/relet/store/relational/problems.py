"""Read the data from which operational problems are detected. See `relet.store.port.problems`."""

from __future__ import annotations

from collections.abc import Iterable

from relet.job.job import options_of
from relet.job.newer_code import MAX_DELAY_US
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.metrics.health import QUEUE, read_all_health
from relet.store.port.metrics import ALL
from relet.store.port.problems import MAX_STUCK_JOBS, ProblemFacts, StuckJobs, StuckReason
from relet.store.schedules.reading import schedule_row_of, with_dormancy


class ProblemReading(StoreMethods):
    """The SQL implementation of `relet.store.port.problems.ProblemInsights`."""

    def problem_facts(self, cap: int, schedules: int) -> ProblemFacts:
        with self._db.read() as tx:
            worker_seen_at, oldest_dead_at, created_at, nodes_healthy_at = tx.all("problem_times")[0]
            stuck = {
                reason: _by_name(tx.all(f"stuck_{reason}", cap=cap, limit=MAX_STUCK_JOBS)) for reason in StuckReason
            }
            failing = {name: row for name, row in read_all_health(tx).items() if row.standing.failing and name != ALL}
            rows = with_dormancy(tx, [schedule_row_of(row) for row in tx.all("problem_schedules", limit=schedules)])
            waits = _by_name(_code_waits(tx, cap))
        return ProblemFacts(worker_seen_at, oldest_dead_at, created_at, nodes_healthy_at, stuck, failing, rows, waits)

    def failing_queues(self) -> set[str]:
        with self._db.single_read() as tx:
            rows = read_all_health(tx)
        return {
            name.removeprefix(QUEUE) for name, row in rows.items() if name.startswith(QUEUE) and row.standing.failing
        }


def _code_waits(tx: Tx, cap: int) -> Iterable[Row]:
    released = tx.all("problem_released_jobs", cap=cap, delay_us=MAX_DELAY_US, limit=MAX_STUCK_JOBS)
    for task, job_id, epoch, options in released:
        if wait := options_of(options).current_wait(epoch):
            yield task, job_id, wait.since_at


def _by_name(rows: Iterable[Row]) -> list[StuckJobs]:
    groups: dict[str, list[tuple[int, bytes]]] = {}
    for name, job_id, since_at in rows:
        groups.setdefault(name, []).append((since_at, job_id))
    return [StuckJobs(name, len(jobs), min(jobs)[1], min(jobs)[0]) for name, jobs in groups.items()]
