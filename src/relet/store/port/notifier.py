"""The protocol through which a store wakes an idle worker."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from relet.store.port.values import Notification


class Notifier(Protocol):
    """A wake-up signal that new work may be available. Signals can be spurious or lost, so workers also poll."""

    def fileno(self) -> int:
        """Return a file descriptor that becomes readable on a notification, for use with `select`."""
        ...

    def take(self) -> Collection[Notification]:
        """Return the notifications that have arrived since the last call.

        Never blocks, and is cheap enough for every claim.
        """
        ...
