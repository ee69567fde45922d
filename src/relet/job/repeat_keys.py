"""Give the jobs that a run enqueues the same `ctx.idempotency_key` as when an earlier run made the same calls.

Such a job's repeat key is a hash of its origin, its arguments and the keys that are built from them. The origin is a hash
of the rest of the call, of how often the run has made that call before, and of the run's position. The position names
the running job or step, and changes when it goes on to new work, as after a checkpoint.

Only the origin is stored at the enqueue. The jobs of a bulk enqueue share it, so they need no hash of their own.

Taking two different calls for one could drop a payment, whereas missing a repeat only runs a job twice, as any job may.
So everything that can tell a job what to do is part of the call. A declared or inherited customer already follows from the
arguments or from the running job. It is left out, so that the deploy that declares it changes no key.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from uuid import UUID, uuid5

import msgspec
from msgspec.structs import replace

from relet.job.chunk import without_trace_headers
from relet.job.job import NewJob, Options
from relet.job.keys import key_digest

_encode = msgspec.json.Encoder(order="deterministic").encode


class Origins:
    """Gives the jobs that one run enqueues their origins.

    It is thread-safe without a lock, because a signal handler may enqueue in the middle of another enqueue.
    """

    def __init__(self) -> None:
        self._calls: dict[int, Iterator[int]] = {}
        """How often the run has made each call, by a `hash` that takes less memory than the call."""

    def assign(self, jobs: Sequence[NewJob], position: Sequence[object]) -> list[NewJob]:
        """Return the jobs with origins. One with an `idempotency_key` needs none, and another library's has its own id."""
        assigned: list[NewJob] = []
        parents = {after.parent_id: "" for job in jobs if job.after for after in job.after}
        calls = self._calls
        described = None
        origin = ""
        given = marked = Options()
        for job in jobs:
            options = job.options
            if job.idempotency_key is None and not options.reports_end:
                customer = options.fair if job.is_customer_from_caller else None
                common = (job.task, job.queue, job.delay_us, job.run_at, options.tags, options.headers, job.after)
                if (common, customer) != described:
                    described = (common, customer)
                    origin = _digest(position, _describe(job, parents), customer)
                if options is not given or marked.origin != origin:
                    given = options
                    marked = replace(options, origin=origin)
                call = hash((origin, job.args, options.unique, options.order))
                repeats = next(calls.setdefault(call, count()))
                options = replace(options, origin=_digest(origin, repeats)) if repeats else marked
            if job.id in parents:
                parents[job.id] = job.idempotency_key or repeat_key(options, job.args) or ""
            assigned.append(replace(job, options=options))
        return assigned


def _digest(*parts: object) -> str:
    return key_digest("origin", _encode(parts).decode()).hex()


def _describe(job: NewJob, parent_keys: Mapping[bytes, str]) -> list[object]:
    """Return the part of a call that goes into its origin. A trace differs in each run, and is left out."""
    options = job.options
    parents = [parent_keys[after.parent_id] or after.parent_id for after in job.after]
    headers = options.headers and without_trace_headers(options.headers)
    return [job.task, job.queue, job.delay_us, job.run_at, options.tags, headers, parents]


def repeat_key(options: Options, args: str) -> str | None:
    """Return the `ctx.idempotency_key` of a job that has an origin. Any other job's is its id."""
    if options.origin is None:
        return None
    call = _encode([args, options.unique, options.order]).decode()
    return options.used_key or str(uuid5(UUID(options.origin), call))
