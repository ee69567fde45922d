"""Detect when the code of an async flow has finished reacting to a result, so that it may receive the next one."""

from __future__ import annotations

import asyncio
from typing import Any

Branch = asyncio.Future[Any]

QUIET_ITERATIONS = 8
"""A flow is idle only after this many event loop iterations in which no branch started, ended or called a flow method.

Several are needed, because a result takes one iteration to pass through each plain future, such as that of a `gather`.
"""

MAX_ITERATIONS = 1_000
"""After this many iterations a flow counts as idle anyway, because a branch may be polling with `asyncio.sleep(0)`."""


class Reaction:
    """Tracks whether the code of an async flow is running, and what has made it run."""

    def __init__(self) -> None:
        self.is_recorded = True
        """True while the flow's code reacts to its start or to a result, as it will again in every replay."""
        self.is_active = False
        """True if the flow's code has done something since the flow was last idle."""
        self.branches: set[Branch] = set()
        """The unfinished branches that are not waiting in a concurrent call of a flow method."""

    async def wait_until_idle(self) -> None:
        """Wait until every branch of the flow is blocked."""
        for _ in range(MAX_ITERATIONS // QUIET_ITERATIONS):
            self.is_active = False
            for _ in range(QUIET_ITERATIONS):
                await asyncio.sleep(0)
                if self.is_active:
                    break
            if not (self.is_active or any(map(_is_runnable, self.branches))):
                break
        self.is_active = self.is_recorded = False


def _is_runnable(task: Branch) -> bool:
    # asyncio has no public way to ask this. Without the attribute, only the quiet iterations count.
    awaited: Branch | None = getattr(task, "_fut_waiter", task)
    return awaited is None or awaited.done()
