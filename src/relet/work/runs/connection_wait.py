"""Keep the wait for a connection under `max_connections` from using up a run's timeout.

Otherwise, in a backlog, each job would get its connection just before its timeout, and hardly any would finish.
"""

from collections.abc import Generator
from contextlib import contextmanager

from relet.runtime.clock import MS, ticks

RECHECK_US = 100 * MS
"""How far ahead the timeout of a run that is still waiting is moved."""


class ConnectionWait:
    """How long a run has waited for its transactions. The run's thread writes this, and the timer reads it."""

    def __init__(self) -> None:
        self._state: tuple[int, int | None] = (0, None)
        """The duration of the finished waits, and the start of the current one, in nanoseconds."""
        self._granted_us = 0

    @contextmanager
    def waiting(self) -> Generator[None]:
        """Count the time in this block as waiting."""
        before, began = self._state[0], ticks()
        self._state = (before, began)
        try:
            yield
        finally:
            self._state = (before + ticks() - began, None)

    def take_extension_us(self) -> int:
        """Return by how much to extend a timeout that has run out, which is 0 once all waits have been made up for."""
        finished, began = self._state
        owed_us = finished // 1000 if began is None else (finished + ticks() - began) // 1000 + RECHECK_US
        extension_us = max(0, owed_us - self._granted_us)
        self._granted_us += extension_us
        return extension_us
