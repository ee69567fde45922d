"""`app.emit`: send events to the flows that wait for them."""

from __future__ import annotations

from uuid import UUID

from relet.app.enqueue import EnqueueMixin
from relet.codec import encode_event
from relet.formats.textsafe import storable_text
from relet.job.keys import key_digest
from relet.job.steps import checked_name
from relet.store.connections.current import RUNNING
from relet.store.external_tx.django import run_in_orm_thread
from relet.store.port.flows import NewEvent


class EventMixin(EnqueueMixin):
    """The part of `App` that sends events to flows."""

    def emit(
        self,
        event: str,
        value: object = True,
        *,
        tx: object | None = None,
        by: str = "",
        idempotency_key: str | int | UUID | None = None,
    ) -> int:
        """Send an event, such as an approval, to the flows (durable workflows) that wait for it in `flow.wait_for`.

        - `event`: the event's name. The event is stored, so a flow that is already enqueued gets it even if the flow
          calls `wait_for` later.
        - `value`: the value that `wait_for` returns, True by default.
        - `tx`: your database connection or session. The event then takes effect when your transaction commits.
        - `idempotency_key`: identifies this event, for example by a message's id. Another call with the same name and
          key sends nothing, whatever its value. The key is compared as text, and kept for at least `keep_finished`.

        Returns the number of `flow.wait_for` calls that this event has woken up. The number is 0 if no workflow has
        reached its `wait_for` yet, or if an earlier event with the same name has already woken it.

        If you call `app.emit` inside a transaction, the waiting workflows get the event only when you commit. The call
        has therefore woken none of them yet when it returns. Instead, it returns how many `flow.wait_for` calls are
        waiting for the event at that moment, or 0 if the event goes through an outbox.

        Raises PayloadError if the value is too large or cannot be stored as JSON, UsageError for an invalid name, key
        or `tx`, and StoreError if the database fails.
        """
        new = self._build_event(event, value, by, idempotency_key)
        tx = self._resolve_transaction(tx)
        if tx is None:
            return self._write_event(new)
        waiting = self._transaction_writer.emit(tx, new)
        self._warn_if_discarded(tx, ["an event"])
        return waiting

    async def aemit(
        self,
        event: str,
        value: object = True,
        *,
        tx: object | None = None,
        by: str = "",
        idempotency_key: str | int | UUID | None = None,
    ) -> int:
        """The async version of `emit`."""
        if await self._should_join_django_transaction(tx):
            return await run_in_orm_thread(lambda: self.emit(event, value, by=by, idempotency_key=idempotency_key))
        new = self._build_event(event, value, by, idempotency_key)
        tx = self._resolve_transaction(tx)
        if tx is None:
            return await self._threads.run(lambda: self._write_event(new))
        waiting = await self._transaction_writer.aemit(tx, new)
        self._warn_if_discarded(tx, ["an event"])
        return waiting

    def _build_event(self, event: str, value: object, by: str, key: str | int | UUID | None) -> NewEvent:
        name = checked_name(event, "The name of an event")
        if (run := RUNNING.get(None)) is not None and run.between_steps is not None and key is None:
            run.between_steps.warn_once(
                "emit",
                f"This flow emits {name!r} outside a step, so it sends the event again each time it resumes. Emit it in "
                "a step, with idempotency_key=relet.current().idempotency_key.",
            )
        text = encode_event(name, value, max_bytes=self.settings.max_payload_bytes)
        event_id = self.ids.job() if key is None else _id_for_key(name, key)
        return NewEvent(event_id, name, text, storable_text(self._audit_user(by), 300))

    def _write_event(self, event: NewEvent) -> int:
        with self._shared_store.use() as store:
            waits_ended = store.emit(event)
        self._test_store.after_write([])
        return waits_ended


def _id_for_key(name: str, key: object) -> bytes:
    """Derive an event's id from its idempotency key, so that the store ignores a repetition."""
    # The first byte sets these ids apart from those that begin with a time, which retention skips while they are recent.
    return b"\xff" + key_digest(name, key)[:15]
