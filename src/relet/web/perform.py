"""Run an API operation, such as `jobs.cancel`, for an HTTP request.

The operation runs in a pool thread. If the request has an idempotency key, it runs at most once for that key.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import sha256

import msgspec
from msgspec.structs import asdict

from relet.errors import OutcomeUnknown, StoreError
from relet.formats.redact import redact_json
from relet.operations.bulk_steps import step_any
from relet.operations.confirmed import Confirmed
from relet.operations.operation import AnyOperation, Input, Invocation
from relet.operations.perform import check_permission
from relet.operations.perform import perform as run_audited
from relet.operations.perform import rehearse as run_rehearsed
from relet.operations.visitor import Visitor
from relet.records.record import to_output
from relet.runtime.clock import SECOND
from relet.store.db.ledger import Ledger
from relet.store.port.store import Store
from relet.web.problem import HttpProblem, invalid
from relet.web.request_pool import RequestPool

KEY_CHARS = 255
_OPTIONAL_IN_HASH = ("retrying", "undo_steps", "keep_steps", "spare_flows", "force")

BULK_TIME_BUDGET_US = 20 * SECOND
"""How long one request may work on a bulk change of jobs. If jobs are left, another request has to continue."""
WRITE_TIMEOUT_US = 30 * SECOND
"""The timeout for an operation that changes data."""

KEY_LOCK_US = 2 * WRITE_TIMEOUT_US
"""The time for which an idempotency key stays locked if the process that handles its request dies."""


async def perform(
    pool: RequestPool,
    operation: AnyOperation,
    visitor: Visitor,
    params: Input,
    *,
    reason: str = "",
    key: str = "",
    job_id: bytes = b"",
    ledger: Ledger | None = None,
    confirmed: Confirmed | None = None,
) -> tuple[int, bytes]:
    """Run an API operation, and return the HTTP status and the JSON body of its result.

    `key` is the request's idempotency key, if any. If the same user repeats a request with that key, the operation does
    not run again, and the first response is returned. `job_id` chooses the id of a job that the operation creates.
    `ledger` and `confirmed` are as in `Invocation`.

    Raises HttpProblem, and any error of the operation.
    """
    check_permission(operation, visitor)
    job_id = job_id or pool.app.ids.job()

    def work(store: Store) -> tuple[int, bytes]:
        def run(new_job_id: bytes) -> bytes:
            call = Invocation(
                pool.app,
                store,
                visitor,
                new_job_id,
                BULK_TIME_BUDGET_US,
                confirmed=confirmed,
                ledger=ledger or Ledger(),
            )
            subject = "" if operation.changes else operation.subject(params) or operation.name
            with pool.decrypting.for_visitor(store, visitor, subject, {operation.name: params}):
                return msgspec.json.encode(to_output(run_audited(call, operation, params, reason)))

        if not operation.changes:
            return operation.status, run(job_id)
        try:
            return (
                _run_idempotently(store, operation, visitor, params, key, job_id, run)
                if key
                else (operation.status, run(job_id))
            )
        finally:
            pool.cache.clear()
            if operation.noun in ("bulk", "customers"):
                advance_bulk(pool)

    if operation.changes:
        return await pool.run(work, WRITE_TIMEOUT_US, timeout_error=OutcomeUnknown)
    if operation.name in ("bulk.list", "bulk.show"):
        advance_bulk(pool)
    if operation.shared:
        return await pool.run_shared(
            (operation.name, msgspec.json.encode(params), pool.decrypting.cache_scope(visitor)), work
        )
    return await pool.run(work)


async def rehearse(pool: RequestPool, operation: AnyOperation, visitor: Visitor, params: Input) -> Ledger:
    """Run an action and roll it back. Return the notes on what it would do, or raise the error that it would raise."""
    check_permission(operation, visitor)

    def work(store: Store) -> Ledger:
        call = Invocation(pool.app, store, visitor, pool.app.ids.job())
        with pool.decrypting.for_visitor(store, visitor, "", {operation.name: params}):
            run_rehearsed(call, operation, params)
        return call.ledger

    return await pool.run(work)


def advance_bulk(pool: RequestPool) -> None:
    """Continue unfinished bulk actions in a background thread of the web server.

    This is called when a bulk action starts, and whenever a user views one. Workers also continue bulk actions, but
    during an incident no worker may be running. The process that started the action may have died too.
    """
    pool.repeat_in_background(partial(step_any, ids=pool.app.ids))


def _key_as_text(key: str) -> str:
    """Return an idempotency key as its sender wrote it, for checks and messages.

    Clients send UTF-8, which Starlette has decoded as Latin-1. The store keeps that Latin-1 form.
    """
    with suppress(UnicodeError):
        return key.encode("latin-1").decode()
    return key


def _run_idempotently(
    store: Store,
    operation: AnyOperation,
    visitor: Visitor,
    params: Input,
    key: str,
    job_id: bytes,
    run: Callable[[bytes], bytes],
) -> tuple[int, bytes]:
    text = _key_as_text(key)
    if len(text) > KEY_CHARS or not text.isprintable():
        raise invalid(f"The Idempotency-Key is longer than {KEY_CHARS} characters, or not printable. Nothing was done.")
    scope = f"{visitor.via}:{visitor.name}"
    # The hash is a stored format, which a repeated request must match during a deploy. It has numbers as floats, and
    # leaves out some fields if they are not set.
    values = {
        name: value for name, value in asdict(params).items() if value is not None or name not in _OPTIONAL_IN_HASH
    }
    fields = msgspec.json.encode(values, order="sorted", enc_hook=float)
    request = sha256(operation.name.encode() + b"\0" + fields).hexdigest()
    row = store.begin_once(scope, key, request, job_id, 0 if operation.repeatable else KEY_LOCK_US)
    if row.request != request:
        raise HttpProblem(
            "key-reused",
            422,
            f"The Idempotency-Key {text!r} was already used for a request with a different action or different fields. "
            "Nothing was done. Use a new key.",
        )
    if row.status is not None:
        return row.status, (row.answer or "").encode()
    if not row.should_execute:
        raise HttpProblem(
            "in-progress",
            409,
            f"A request with the Idempotency-Key {text!r} is still in progress, so this one did nothing. "
            "Retry in a moment with the same key to get the response of the first request.",
            headers={"Retry-After": "1"},
        )
    try:
        answer = run(row.job_id)
    except BaseException:
        with suppress(StoreError):  # If unlocking the idempotency key fails, its lock expires by itself.
            store.leave_once(scope, key)
        raise
    with suppress(StoreError):  # The operation has succeeded, so the caller gets its result even if storing it fails.
        # Save the response, so that a repeat of this request gets it too.
        # Redact the saved copy, because a secret such as a new token must be shown only once.
        store.end_once(scope, key, operation.status, redact_json(answer.decode()))
    return operation.status, answer
