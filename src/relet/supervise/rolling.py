"""Track a rolling reload, which replaces the supervised processes one or a few at a time.

The reload is aborted as soon as a new process fails to become ready. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping


class RollingReload:
    """The progress of a rolling reload. It chooses the next process to replace, and records each result."""

    def __init__(self, slots: Mapping[str, int], reason: str, on_done: Callable[[str], None]) -> None:
        """Prepare a rolling reload of supervised processes.

        `slots` maps the name of each process to a concurrency limit. For example, {"worker-1": 2} reloads worker-1 only
        when fewer than two processes are reloading. When the reload is over, the caller must call
        `on_done(self.error)`.
        """
        self._remaining = dict(slots)
        self._in_progress: set[str] = set()
        self._first_finished = False
        """True once the reload has replaced its first process. Only then may it replace several at a time."""
        self.reason = reason
        self.on_done = on_done
        self.error = ""
        """The reason why the reload was aborted, or empty."""

    @property
    def is_over(self) -> bool:
        return not self._in_progress and (not self._remaining or bool(self.error))

    def next(self) -> str | None:
        """Return the name of the next supervised process to replace, or None if none may be replaced now."""
        name, max_parallel = next(iter(self._remaining.items()), ("", 0))
        if not name or self.error or len(self._in_progress) >= (max_parallel if self._first_finished else 1):
            return None
        del self._remaining[name]
        self._in_progress.add(name)
        return name

    def finish_slot(self, name: str, error: str) -> None:
        """Record the result of replacing one supervised process.

        `error` is empty on success, or else describes the failure.
        """
        if name not in self._in_progress:
            return
        self._in_progress.remove(name)
        self._first_finished = True
        if error and not self.error:
            skipped = f"; {', '.join(self._remaining)} not reloaded" if self._remaining else ""
            self.error = f"{name}: {error}{skipped}"
