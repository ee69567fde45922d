"""Build the SQL parameters for the statements that insert new jobs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

import msgspec

from relet.job.job import NewBatch, NewJob, encode_options
from relet.store.dependencies.next_runs import edge_params

CHUNK = 2_000
"""The number of jobs per statement on PostgreSQL.

The next chunk is prepared while the server writes the current one.
"""
_NO_RUN_AT = -(2**63)


def job_params(job: NewJob) -> dict[str, Any]:
    """Return the parameters of one new job, which all enqueue statements accept."""
    debounce_us = job.debounce_us if job.on_conflict == "debounce" else 0
    return {
        "id": job.id,
        "task": job.task,
        "queue": job.queue,
        "priority": job.priority,
        "args": job.args,
        "options": encode_options(job.options),
        "needs": msgspec.json.encode(job.needs).decode() if job.needs else None,
        "trace": job.trace,
        "flags": job.flags,
        "run_at": job.run_at,
        "delay_us": max(job.delay_us, debounce_us),
    }


def waiting_params(job: NewJob, position: int = 0) -> dict[str, Any]:
    """Return the parameters of a new job that starts in `waiting`, including its number of parents.

    Jobs that begin to wait at the same time are admitted by id. The ids of a flow's children have no order, so their
    `position` in the call takes its place.
    """
    return job_params(job) | {"edges": len(job.after), "n": position if job.options.flow else 0}


def edge_params_of(job: NewJob) -> list[dict[str, Any]]:
    """Return the SQL parameters of a new job's dependencies, one row of the table `edge` per parent."""
    return [
        edge_params(job.id, after.parent_id, place, after.when, hold=after.hold)
        for place, after in enumerate(job.after)
    ]


def batch_params(batch: NewBatch, total: int, cancelled: int = 0) -> dict[str, Any]:
    return {"batch_id": batch.id, "label": batch.label, "total": total, "cancelled": cancelled}


def group_by_flags(jobs: Iterable[NewJob]) -> list[list[NewJob]]:
    """Group jobs by `job.flags`, because a bulk insert on PostgreSQL takes a single value for all of its jobs."""
    groups: dict[int, list[NewJob]] = {}
    for job in jobs:
        groups.setdefault(job.flags, []).append(job)
    return list(groups.values())


class Arrays(NamedTuple):
    """Builds the parameters for a bulk insert of jobs into PostgreSQL, as one array per column.

    All jobs must have the same `flags` value. `ids`, `texts` and `integers` are functions that convert a list to the
    database driver's array format.
    """

    ids: Callable[[Sequence[bytes]], object]
    texts: Callable[[Sequence[str | None]], object]
    integers: Callable[[Sequence[int]], object]

    def columns(self, jobs: Sequence[NewJob]) -> dict[str, object]:
        """Return the jobs' columns as arrays. A task, queue or priority that all jobs share is sent only once."""
        first = jobs[0]
        (ids, texts, integers) = self
        same_task = all(job.task == first.task for job in jobs)
        same_queue = all(job.queue == first.queue for job in jobs)
        same_priority = all(job.priority == first.priority for job in jobs)
        return {
            "name_texts": texts([first.queue] if same_queue else sorted({job.queue for job in jobs})),
            "new_ids": ids([job.id for job in jobs]),
            "task": first.task,
            "task_texts": texts(() if same_task else [job.task for job in jobs]),
            "queue": first.queue,
            "queue_texts": texts(() if same_queue else [job.queue for job in jobs]),
            "priority": first.priority,
            "priority_integers": integers(() if same_priority else [job.priority for job in jobs]),
            "args": "",
            "args_texts": texts([job.args for job in jobs]),
            "options_texts": texts(_empty_if_all_none(_encoded_options(jobs))),
            "needs_texts": texts(
                _empty_if_all_none([msgspec.json.encode(job.needs).decode() if job.needs else None for job in jobs])
            ),
            "trace_texts": texts(_empty_if_all_none([job.trace for job in jobs])),
            "flags": first.flags,
        }

    def due(self, jobs: Sequence[NewJob]) -> dict[str, object]:
        """Return the due time and delay of each job as arrays, sorted by job id."""
        ordered = sorted(jobs, key=lambda job: job.id)
        return {
            "sorted_ids": self.ids([job.id for job in ordered]),
            "run_integers": self.integers([_NO_RUN_AT if job.run_at is None else job.run_at for job in ordered]),
            "delay_integers": self.integers([job.delay_us for job in ordered]),
            "no_run_at": _NO_RUN_AT,
        }


def _encoded_options(jobs: Sequence[NewJob]) -> list[str | None]:
    shared = jobs[0].options
    encoded = encode_options(shared)
    return [encoded if job.options is shared else encode_options(job.options) for job in jobs]


def _empty_if_all_none(values: Sequence[str | None]) -> Sequence[str | None]:
    return values if any(value is not None for value in values) else ()
