"""What an app's code declares about one queue."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from relet.rules.limits.breaker import Breaker
from relet.rules.limits.limits import QueueRule


class QueueDeclaration(NamedTuple):
    """The arguments of `App.queue`. A worker of the queue stores all of them, so a default clears an earlier value."""

    rule: QueueRule = QueueRule()
    counts_calls: bool = False
    max_wait_us: int | None = None
    shares: Mapping[str, int] = MappingProxyType({})
    """The weight of each tenant."""
    breaker: Breaker | None = None
