"""Detect when an async flow is idle, which means that all of its asyncio tasks are blocked in an `await`.

Relet gives a flow the results of its concurrent steps one at a time. After each result, it waits until the flow's code
has finished reacting to it and is idle again. That keeps the order of events the same whenever the flow resumes.
"""

from __future__ import annotations

import asyncio
from typing import Any

from relet.introspection.asyncio import is_runnable

Branch = asyncio.Future[Any]

QUIET_ITERATIONS = 8
"""How many event loop iterations must pass without activity before a flow counts as idle.

Activity means that one of the flow's asyncio tasks starts, ends or makes a call such as `flow.step`. One quiet
iteration is not enough. A result may pass through several futures, such as that of a `gather`, and each takes an
iteration.
"""

MAX_ITERATIONS = 1_000
"""The longest wait for a flow's asyncio tasks to become idle, in event loop iterations.

A flow normally gets its next step result only when it is idle. Without this limit, a flow that polls with
`asyncio.sleep(0)` would wait forever.
"""


class Reaction:
    """Tracks whether an async flow is running or blocked, and what last woke it: a step's result or a timer."""

    def __init__(self) -> None:
        self.is_recorded = True
        """True if the flow's code is reacting to something that will recur unchanged when the flow resumes.

        The start of the flow and a saved step result qualify. An asyncio timer does not, because Relet does not save
        it.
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
            if not (self.is_active or any(map(is_runnable, self.branches))):
                break
        self.is_active = self.is_recorded = False
