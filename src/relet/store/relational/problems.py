"""Read the data from which operational problems are detected. See `relet.store.port.problems`."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence

from relet.job.job import options_of
from relet.job.newer_code import MAX_DELAY_US
from relet.rules.limits.keyed_limits import FOREVER
from relet.runtime.clock import FAR_FUTURE
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.metrics.health import QUEUE, read_all_health
from relet.store.port.metrics import ALL
from relet.store.port.problems import (
    MAX_FAILED_JOBS,
    MAX_STUCK_JOBS,
    BlockedKey,
    FailedJob,
    ProblemFacts,
    RunningJob,
    StuckJobs,
    StuckReason,
    TaskActivity,
)
from relet.store.schedules.reading import schedule_row_of, with_dormancy


class ProblemReading(StoreMethods):
    """The SQL implementation of `relet.store.port.problems.ProblemInsights`."""

    def problem_facts(self, cap: int, schedules: int) -> ProblemFacts:
        failed_cap = min(cap, MAX_FAILED_JOBS)
        with self._db.read() as tx:
            worker_seen_at, oldest_dead_at, created_at, nodes_healthy_at, old_dead_until = tx.all("problem_times")[0]
            dead = tx.all("cause_failures", since_at=old_dead_until + 1, until_at=FAR_FUTURE, cap=failed_cap)
            retrying = tx.all("problem_retrying_jobs", cap=failed_cap, limit=MAX_STUCK_JOBS)
            retrying += tx.all("problem_retrying_flows", cap=failed_cap, limit=MAX_STUCK_JOBS)
            schedule_rows = [schedule_row_of(row) for row in tx.all("problem_schedules", limit=schedules)]
            return ProblemFacts(
                worker_seen_at=worker_seen_at,
                oldest_dead_at=oldest_dead_at,
                store_created_at=created_at,
                nodes_healthy_at=nodes_healthy_at,
                old_dead_until=old_dead_until,
                stuck={
                    reason: _by_name(tx.all(f"stuck_{reason}", cap=cap, limit=MAX_STUCK_JOBS, until_at=FOREVER))
                    for reason in StuckReason
                },
                failing={
                    name: row for name, row in read_all_health(tx).items() if row.standing.failing and name != ALL
                },
                schedules=with_dormancy(tx, schedule_rows),
                code_waits=_by_name(_code_waits(tx, cap)),
                activity=[TaskActivity(*row) for row in tx.all("problem_activity")],
                dead=[FailedJob(job_id, task, error, at, at) for job_id, task, error, at in dead],
                retrying=[FailedJob(*row) for row in retrying],
            )

    def running_jobs(self, limit: int) -> list[RunningJob]:
        with self._db.read() as tx:
            rows = tx.all("problem_runs", limit=limit)
            # Workers may disagree during a deploy. Sorting makes the longest timeout of a task win.
            timeouts = dict(sorted(item for (text,) in tx.all("problem_timeouts") for item in json.loads(text).items()))
        runs: list[RunningJob] = []
        for job_id, task, queue, worker, claimed_at, reported_at, step_at, options in rows:
            progress_at = max(claimed_at, reported_at or 0, step_at or 0)
            timeout_us = options_of(options).timeout_us or timeouts.get(task)
            runs.append(RunningJob(job_id, task, queue, worker, claimed_at, progress_at, timeout_us))
        return runs

    def keys_blocked_by(self, job_ids: Sequence[bytes]) -> list[BlockedKey]:
        if not (params := [{"job_id": job_id} for job_id in job_ids]):
            return []
        with self._db.read() as tx:
            rows = [*tx.each("problem_limit_waits", params), *tx.each("problem_order_waits", params)]
        holders: dict[tuple[str, str, int, int], list[bytes]] = {}
        for limit, key, slots, since_at, job_id in rows:
            if since_at is not None:
                holders.setdefault((limit, key, slots, since_at), []).append(job_id)
        return [
            BlockedKey(limit, key, since_at, jobs)
            for (limit, key, slots, since_at), jobs in holders.items()
            if len(jobs) >= slots
        ]

    def unreleased_jobs(self, cap: int) -> dict[str, int]:
        return {row[0]: row[1] for row in self._read_rows("problem_unreleased_jobs", cap=cap)}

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
