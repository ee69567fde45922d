"""Let the running flow save a direct call, an enqueue or an emit of its own code as a step. See `work/flows/body.py`."""

from __future__ import annotations

from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, NoReturn, Protocol, TypeVar, cast

from relet.job.job import NewBatch, NewJob
from relet.job.steps import SavedEnqueue
from relet.store.connections.current import ReplayedCode, flow_body
from relet.store.port.flows import NewEvent

R = TypeVar("R")
Arguments = tuple[Sequence[object], Mapping[str, object]]
"""The args and kwargs of one call."""


class FlowBody(ReplayedCode, Protocol):
    """The code between the steps of a flow. In a synchronous flow, the coroutines block and never suspend."""

    @property
    def converts_keys(self) -> bool:
        """Whether dictionary keys that JSON would change become text in this flow, instead of being refused."""
        ...

    def can_save(self, app: object, tx: object | None, *, is_async: bool) -> bool:
        """Return whether the caller's call can become a step. Otherwise it stays plain, and needs `before_effect`."""
        ...

    def call(self, call: Any) -> Coroutine[Any, Any, Any]:
        """Run the `Call` of a task as a step, and return its result."""
        ...

    def enqueue(
        self, jobs: Sequence[NewJob], batch: NewBatch | None, arguments: Sequence[Arguments]
    ) -> Coroutine[Any, Any, SavedEnqueue | None]:
        """Enqueue these jobs once. `arguments` has one entry for each. Return None if their ids are unknown."""
        ...

    def emit(self, event: NewEvent, value: object, *, has_key: bool) -> Coroutine[Any, Any, int]:
        """Emit this event once, and return how many waits it has answered."""
        ...

    def before_plain_call(self, task: Any) -> None:
        """Stop the flow if this direct call, which cannot be saved, would repeat an effect or ignore the task's options."""
        ...

    def refuse_unknown_id(self) -> NoReturn:
        """Hold the flow, which uses the id of a job or a batch although `enqueue` has returned None."""
        ...


def flow_that_saves(app: object, tx: object | None = None, *, is_async: bool) -> FlowBody | None:
    """Return the flow whose own code is calling, if that call becomes one of its steps."""
    if (code := flow_body()) is None:
        return None
    body = cast("FlowBody", code)
    return body if body.can_save(app, tx, is_async=is_async) else None


def flow_converts_keys() -> bool:
    """Return whether the caller is the own code of a flow that `converts_keys`."""
    return (code := flow_body()) is not None and cast("FlowBody", code).converts_keys


def before_plain_effect(effect: str, *, is_repeatable: bool = False) -> None:
    """If a flow's own code is calling, let that flow stop before an effect that it cannot save."""
    if (code := flow_body()) is not None:
        code.before_effect(effect, is_repeatable=is_repeatable)


def before_plain_call(task: object) -> None:
    """If a flow's own code is calling this task, let that flow stop before a call that it cannot save."""
    if (code := flow_body()) is not None:
        cast("FlowBody", code).before_plain_call(task)


def run_synchronously(body: Coroutine[Any, Any, R]) -> R:
    """Run a coroutine that never suspends, without an event loop. The methods of a plain flow are such."""
    try:
        body.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError(
        "Relet tried to await something inside a synchronous flow, which has no event loop. This is an internal error."
    )
