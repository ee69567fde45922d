"""Cancel jobs in the caller's own transaction, so that a rollback cancels nothing.

Only requests are written, which locks no job. After the commit none of these jobs starts, and a worker ends them.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, cast

from relet.errors import UsageError
from relet.formats.duration import Duration, to_us
from relet.formats.textsafe import storable
from relet.store.dependencies.flow_trees import request_cancel_of_trees

if TYPE_CHECKING:
    from relet.app.enqueue import EnqueueMixin
    from relet.job.state import State


class CancelInTransaction:
    """Writes the cancel requests for jobs and their trees in the transaction of `tx`."""

    def __init__(self, app: object, tx: object, reason: str, by: str, grace: Duration | None) -> None:
        self._app = cast("EnqueueMixin", app)
        self._tx = tx
        grace_us = self._app.settings.cancel_grace_us if grace is None else to_us(grace, name="grace")
        self._script = partial(
            request_cancel_of_trees, reason=storable(reason), by=storable(self._app._audit_user(by)), grace_us=grace_us
        )

    @classmethod
    def find(
        cls, app: object, tx: object | None, reason: str, by: str, grace: Duration | None
    ) -> CancelInTransaction | None:
        """Return None if the caller has given no `tx`, or one in which the app's own connection already writes."""
        joined = None if tx is None else cast("EnqueueMixin", app)._resolve_transaction(tx)
        return None if joined is None else cls(app, joined, reason, by, grace)

    def write(self, job_ids: Sequence[bytes]) -> dict[bytes, State]:
        """Request the cancel of the unfinished ones among these jobs. Return the state of each job that exists."""
        with _explained():
            return self._guarded(self._app._transaction_writer.write(self._tx, partial(self._script, job_ids)))

    async def awrite(self, job_ids: Sequence[bytes]) -> dict[bytes, State]:
        with _explained():
            return self._guarded(await self._app._transaction_writer.awrite(self._tx, partial(self._script, job_ids)))

    def _guarded(self, states: dict[bytes, State]) -> dict[bytes, State]:
        if not all(state.ended for state in states.values()):
            self._app._guard_against_discard(self._tx, ["a cancel"])
        return states


@contextmanager
def _explained() -> Generator[None]:
    """Add to the errors about `tx`, whose advice is for an enqueue."""
    try:
        yield
    except UsageError as error:
        raise UsageError(f"{error} A cancel cannot use the outbox, so otherwise make it after your commit.") from None
