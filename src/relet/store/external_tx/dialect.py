"""Convert named statements, parameters and rows to the form that a caller's own connection accepts and returns."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, cast
from uuid import UUID

from relet.job.job import NewBatch, NewJob
from relet.runtime.clock import Clock
from relet.store.db.db_connection import Params, Row
from relet.store.db.script import SqlScript, SqlStep
from relet.store.db.statements import LazyStatements, for_postgres, for_sqlite, load, parameters, rename
from relet.store.dependencies import order_keys
from relet.store.jobs.enqueue import EnqueueScript, check_queues_open, queue_closed_error, write_batches
from relet.store.jobs.insert_params import CHUNK, Arrays, group_by_flags
from relet.store.limits.shares import has_share, mark_shared
from relet.store.port.values import Enqueued

PARTS = {"bulk_ready": "part_ready", "bulk_waiting": "part_waiting", "bulk_due": "part_due"}
"""Maps each bulk insert statement to the SQL fragment that writes its state rows.

- `bulk_ready` inserts jobs that are due now.
- `bulk_due` inserts delayed jobs.
- `bulk_waiting` inserts jobs that must wait for a check after the commit. These jobs use a named concurrency or rate
  limit, or a queue in which tenants take turns.

Each also has a variant, such as `bulk_ready_repeatable`, that skips jobs which already exist.
"""

_LISTS = Arrays(list, list, list)


class Dialect(NamedTuple):
    """Relet's SQL statements for one database engine, with the functions that prepare their `:name` parameters."""

    texts: Mapping[str, str]
    bind: Callable[[Params], Params]
    pack: Callable[[SqlStep], Sequence[Params]] = lambda step: step.rows

    def prepared(self, step: SqlStep) -> tuple[str, Sequence[Params]]:
        """Return the SQL text of a named statement, and its rows of parameters in the form that the driver accepts."""
        return self.texts[step.name], [self.bind(row) for row in self.pack(step)]


def sqlite_dialect(clock: Clock) -> Dialect:
    """Return the statements and parameter handling for SQLite. Ids are blobs, and the current time is a parameter."""

    def bind(params: Params) -> Params:
        return {**params, "now_us": clock.now(), "steady_us": clock.steady(), "boot": clock.boot()}

    return Dialect(LazyStatements(load("sqlite"), lambda _name, text: for_sqlite(text)), bind)


def postgres_dialect(schema: str) -> Dialect:
    """Return the PostgreSQL dialect.

    Ids are sent as text, and all parameters are cast, as drivers infer types differently.
    """
    from relet.store.postgres.arrays import columns, takes_arrays
    from relet.store.postgres.db_connection import type_of

    def typed(text: str) -> str:
        return rename(for_postgres(text, schema), lambda name: f"cast(:{name} as {type_of(name)})")

    def bind(params: Params) -> Params:
        return {
            name: _ids_as_text(value) if isinstance(value, (bytes, list)) else value for name, value in params.items()
        }

    texts = load("postgres")
    first = [texts["part_queues"], texts["part_keyless"], texts["part_fresh"]]
    for name, state_part in PARTS.items():
        rest = [texts["part_inserted"], texts[state_part], texts["part_closed"]]
        texts[name] = "\n".join([*first, *rest])
        texts[f"{name}_repeatable"] = "\n".join([*first, texts["part_repeatable"], *rest])
    names = {name: tuple(parameters(text)) for name, text in texts.items()}

    def pack(step: SqlStep) -> Sequence[Params]:
        param_names = names[step.name]
        return [columns(param_names, step.rows)] if step.rows and takes_arrays(param_names) else step.rows

    return Dialect({name: typed(text) for name, text in texts.items()}, bind, pack)


def _ids_as_text(value: Any) -> Any:
    if isinstance(value, list):
        return [_ids_as_text(item) for item in cast("list[Any]", value)]
    return value.hex() if isinstance(value, bytes) else value


def normalize_rows(rows: Iterable[Iterable[Any]]) -> list[Row]:
    """Convert driver rows to tuples, with UUIDs as 16 bytes."""
    return [tuple(value.bytes if isinstance(value, UUID) else value for value in row) for row in rows]


def keyless_script(jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> EnqueueScript:
    """Yield the SQL statements of the route `KEYLESS`, for jobs without unique keys and parents on PostgreSQL.

    Its bulk inserts pass each column as a Python list, which the driver sends as an array.
    """
    # A caller can choose the id of a single job, and may then repeat the call. Larger calls always have new ids.
    repeatable = len(jobs) == 1
    for group in group_by_flags(jobs):
        for start in range(0, len(group), CHUNK):
            yield from _insert_chunk(group[start : start + CHUNK], repeatable=repeatable)
    answers = {job.id: Enqueued(job.id, True) for job in jobs}
    yield from write_batches(jobs, batches, answers)
    yield from order_keys.join(order_keys.keys_of(jobs))
    return list(answers.values())


def _insert_chunk(jobs: Sequence[NewJob], *, repeatable: bool) -> SqlScript[None]:
    name = "bulk_ready"
    params = _LISTS.columns(jobs)
    # Some jobs must wait for their turn, because of a concurrency or rate limit, or fair sharing between tenants.
    # Insert those jobs as `waiting`, and decide after the commit when they may run.
    if has_share(jobs[0]) or jobs[0].waits:
        name = "bulk_waiting"
        zeros = [0] * len(jobs)
        params |= _LISTS.due(jobs) | {"edge_integers": zeros, "told_integers": zeros}
    elif any(job.is_timed for job in jobs):
        name = "bulk_due"
        params = params | _LISTS.due(jobs)
    closed = yield SqlStep(f"{name}_repeatable" if repeatable else name, [params], fetch=True)
    # The plain insert does not work for a queue where tenants take turns. Mark that queue's jobs, and insert again.
    if closed and closed[0][1] is None:
        for group in group_by_flags(mark_shared(jobs, (yield from check_queues_open(jobs)))):
            yield from _insert_chunk(group, repeatable=repeatable)
    elif closed:
        raise queue_closed_error(*closed[0])
