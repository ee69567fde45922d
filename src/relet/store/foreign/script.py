"""The enqueue script over a foreign connection: in a savepoint, so that a refusal leaves nothing of it behind.

The order of statements is one generator; a connection only runs them, blocking or awaited.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import TypeVar

from relet.store.engine.link import Row
from relet.store.engine.script import Step, Steps

SAVEPOINT = "savepoint relet_enqueue"
ROLL_BACK = "rollback to savepoint relet_enqueue"
RELEASE = "release savepoint relet_enqueue"

Wanted = str | Step
"""SQL as it is, or a named statement."""

T = TypeVar("T")
Enqueueing = Generator[Wanted, list[Row], T]


def enqueueing(steps: Steps[T]) -> Enqueueing[T]:
    """Enqueue all or none within the transaction that is open."""
    yield SAVEPOINT
    try:
        answers = yield from steps
    except BaseException:
        yield ROLL_BACK
        yield RELEASE
        raise
    yield RELEASE
    return answers


def drive(steps: Enqueueing[T], run: Callable[[Wanted], list[Row]]) -> T:
    """Run a script; an error of the connection goes through it, so that it can tidy up."""
    try:
        wanted = next(steps)
        while True:
            try:
                rows = run(wanted)
            except Exception as error:  # noqa: BLE001  the script raises it again
                wanted = steps.throw(error)
            else:
                wanted = steps.send(rows)
    except StopIteration as done:
        return done.value


async def adrive(steps: Enqueueing[T], run: Callable[[Wanted], Awaitable[list[Row]]]) -> T:
    """The same, awaited."""
    try:
        wanted = next(steps)
        while True:
            try:
                rows = await run(wanted)
            except Exception as error:  # noqa: BLE001  the script raises it again
                wanted = steps.throw(error)
            else:
                wanted = steps.send(rows)
    except StopIteration as done:
        return done.value
