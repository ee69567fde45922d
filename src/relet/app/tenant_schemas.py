"""With django-tenants, store the caller's schema with each job, and keep the keys of different tenants apart.

A tenant's key is stored with a prefix. A key that was stored without one stays in use for as long as its job holds it.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec.structs import replace

from relet.app.tasks.hooks import Enqueue
from relet.errors import StoreUnavailable
from relet.job.job import NewJob, Options
from relet.job.keys import key_digest
from relet.store.external_tx.django_tenants import SCHEMA_HEADER, callers_schema, public_schema
from relet.store.port.rows import KeyHolders

if TYPE_CHECKING:
    from relet.app.enqueue import EnqueueMixin

_OWN_HOOKS_HEADER = "schema"
"""The header in which an application's own hooks have stored the schema."""


def send_schema(app: EnqueueMixin, enqueue: Enqueue) -> Generator[None]:
    """An enqueue hook. Celery's jobs, and the copies of jobs that have a schema, are left as they are."""
    jobs = enqueue._jobs
    if not any(job.options.is_adapted or SCHEMA_HEADER in job.options.headers for job in jobs):
        schema = callers_schema()
        has_keys = any(job.options.unique or job.options.order or job.idempotency_key for job in jobs)
        if schema != public_schema() or has_keys:
            enqueue.headers[SCHEMA_HEADER] = schema
        if schema != public_schema() and has_keys:
            enqueue._jobs = _with_scoped_keys(app, jobs, schema)
    yield


def scoped_filter(app: EnqueueMixin, key: str) -> str:
    """Return the stored form of a unique key by which the calling tenant selects jobs."""
    schema = callers_schema()
    if schema == public_schema() or key.startswith(_scoped(schema, "")):
        return key
    holders = _holders(app, {(task, key) for task in app.tasks.copy()}, (), ())
    return key if any(_is_of(schema, options) for options in holders.unique.values()) else _scoped(schema, key)


def _with_scoped_keys(app: EnqueueMixin, jobs: Sequence[NewJob], schema: str) -> list[NewJob]:
    holders = _holders(
        app,
        {(job.task, job.options.unique) for job in jobs if job.options.unique is not None},
        {job.options.order for job in jobs if job.options.order is not None},
        {job.idempotency_key for job in jobs if job.idempotency_key is not None},
    )
    scoped: list[NewJob] = []
    for job in jobs:
        unique, order, key = job.options.unique, job.options.order, job.idempotency_key
        if unique is not None and not _is_of(schema, holders.unique.get((job.task, unique))):
            unique = _scoped(schema, unique)
        if order is not None and not _is_shared_line(holders.order.get(order)):
            order = _scoped(schema, order)
        if key is not None and not _is_of(schema, holders.idempotency.get(key)):
            key = key_digest(schema, key).hex()
        scoped.append(replace(job, options=replace(job.options, unique=unique, order=order), idempotency_key=key))
    return scoped


def _holders(
    app: EnqueueMixin, unique: Collection[tuple[str, str]], order: Collection[str], idempotency: Collection[str]
) -> KeyHolders:
    # An enqueue through an outbox must work while the store is down. Any other fails at its write.
    with suppress(StoreUnavailable), app._shared_store.use("read") as store:
        return store.insights.key_holders(unique, order, idempotency)
    return KeyHolders({}, {}, {})


def _is_of(schema: str, holder: Options | None) -> bool:
    """Return whether a job belongs to this tenant. One without a schema has shared its key with all tenants."""
    return holder is not None and _schema_in(holder.headers) in (schema, None)


def _is_shared_line(head: Options | None) -> bool:
    """Return whether a line without a prefix may have earlier jobs of any tenant, which a new job must not overtake."""
    return head is not None and head.headers.get(SCHEMA_HEADER) != public_schema()


def _schema_in(headers: Mapping[str, str]) -> str | None:
    return headers.get(SCHEMA_HEADER) or headers.get(_OWN_HOOKS_HEADER)


def _scoped(schema: str, key: str) -> str:
    return f"@{schema}/{key}"
