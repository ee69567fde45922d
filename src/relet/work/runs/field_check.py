"""Keep a worker from dropping a field that another version of the code has given a job, such as a new `dry_run`."""

from __future__ import annotations

from collections.abc import Iterable
from threading import Lock
from typing import TYPE_CHECKING, cast

from relet.app.tasks.task import AnyTask
from relet.job.job import Claim
from relet.job.newer_code import OtherCode
from relet.logs import get_logger
from relet.runtime.clock import SECOND

if TYPE_CHECKING:
    from relet.app import App

_LOG = get_logger("relet.arguments")
_CACHE_US = SECOND


class FieldCheck:
    """Remembers what one worker has learned about other versions of its tasks, and which fields it has warned of."""

    def __init__(self) -> None:
        self._answers: dict[tuple[str, str, str], tuple[int, OtherCode]] = {}
        self._warned: set[tuple[str, str]] = set()
        self._lock = Lock()

    def other_code(self, task: AnyTask, session_id: bytes, claim: Claim, fingerprint: str) -> OtherCode:
        """Look up the code that enqueued a job. The answer is cached briefly, because a whole backlog may need it.

        Raises StoreError.
        """
        key = (claim.task, claim.queue, fingerprint)
        read_at, answer = self._answers.get(key, (0, None))
        if answer is None or abs(claim.claimed_at - read_at) >= _CACHE_US:
            with cast("App", task.app)._shared_store.use("read") as store:
                answer = store.other_code(session_id, *key)
            self._answers[key] = (claim.claimed_at, answer)
        return answer

    def warn_once(self, task: str, fields: Iterable[str]) -> None:
        """Log that jobs of the task run without these fields, unless this worker has already done so."""
        with self._lock:
            new = sorted({field for field in fields if (task, field) not in self._warned})
            self._warned.update((task, field) for field in new)
        for field in new:
            _LOG.warning(
                "Jobs of task %s have the field %s, which this code does not know, so they run without it. "
                "That is expected if a deploy has removed the field.",
                task,
                field,
            )
