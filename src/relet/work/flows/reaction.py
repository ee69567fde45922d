"""Detect when all asyncio tasks of a flow are blocked, so that the flow can be given its next step result."""

from __future__ import annotations

import asyncio
from typing import Any

Branch = asyncio.Future[Any]

QUIET_ITERATIONS = 8
"""How many event loop iterations must pass without activity before a flow counts as idle.

Activity means that one of the flow's asyncio tasks starts, ends or makes a call such as `flow.step`. One quiet
iteration is not enough. A result may pass through several futures, such as that of a `gather`, and each takes an
iteration.
"""

MAX_ITERATIONS = 1_000
"""The number of event loop iterations after which a busy flow is treated as idle.

Without this limit, a task that polls with `asyncio.sleep(0)` would block the flow forever.
"""


class Reaction:
    """Tracks whether the code of an async flow is running, and what has made it run."""

    def __init__(self) -> None:
        self.is_recorded = True
        """True if what last woke the flow's code will happen again, in the same way, when the flow resumes.

        That is true of the flow's start and of a step's result. It is not true of an asyncio timer.
        """
        self.is_active = False
        """True if the flow's code has done something since the flow was last idle."""
        self.branches: set[Branch] = set()
        """The flow's unfinished asyncio tasks, except the ones that are waiting in a call such as `flow.step`."""

    async def wait_until_idle(self) -> None:
        """Wait until every asyncio task of the flow is blocked."""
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
    # asyncio has no public test for a blocked task. If the private attribute is missing, assume it is blocked.
    awaited: Branch | None = getattr(task, "_fut_waiter", task)
    return awaited is None or awaited.done()
