"""Chains and groups, which run calls one after another or side by side. Each may contain the other.

chain(group(fetch.call(page) for page in pages), merge.partial(), publish.partial("daily")).enqueue()
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, cast

from relet.app.handles import Job
from relet.app.migration_hints import ChainAdvice
from relet.app.tasks.task import Call, CallResults, PartialCall
from relet.errors import UsageError


class _Composition(ChainAdvice):
    def __init__(self, steps: Iterable[Step]) -> None:
        self.steps = tuple(steps)
        for step in self.steps:
            if not isinstance(step, Call | _Composition):  # pyright: ignore[reportUnnecessaryIsInstance]  user input
                raise UsageError(
                    f"{type(self).__name__.lower()}(…) takes calls of tasks, chains and groups, and got a "
                    f"{type(step).__name__}. For example: chain(group(fetch.call(1), fetch.call(2)), store.partial())."
                )
        self.calls: tuple[Call[Any], ...] = tuple(
            call for step in self.steps for call in ((step,) if isinstance(step, Call) else step.calls)
        )
        """Every `task.call(…)` in this chain or group, including nested ones, in the order in which they were written.
        """
        if len(set(map(id, self.calls))) < len(self.calls):
            raise UsageError(
                f"{self!r} contains the same call twice, but one call object can become only one job. Write "
                "task.call(…) once for each job."
            )

    def enqueue(self, *, tx: object | None = None) -> list[Job[Any]]:
        """Enqueue all calls in one transaction, and return their jobs in the order in which the calls were written.

        To get the final result of a chain, call `result()` on the last job in the returned list. A group has no single
        result, and neither has a chain that ends with a group. Read the result of each of the group's jobs instead.
        """
        return self.calls[0].task.app.enqueue_many(self.calls, tx=tx) if self.calls else []

    async def aenqueue(self, *, tx: object | None = None) -> list[Job[Any]]:
        """The async version of `enqueue`."""
        return await self.calls[0].task.app.aenqueue_many(self.calls, tx=tx) if self.calls else []

    def __iter__(self) -> Iterator[Call[Any]]:
        return iter(self.calls)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {', '.join(call.task.name for call in self.calls)}>"


class Chain(_Composition):
    """A sequence of task calls, as `chain(…)` returns it. Each call runs after the previous one has succeeded.

    Iterate over the chain to get its calls.
    """


class Group(_Composition):
    """A set of task calls that run in parallel, as `group(…)` returns it. Iterate over the group to get its calls."""


Step = Call[Any] | Chain | Group


def chain(*calls: Step) -> Chain:
    """Run calls, groups and chains in sequence: `chain(fetch.call(1), clean.partial()).enqueue()`.

    To pass a job's result on to the next job in the chain, write the next one as `task.partial(…)`. It gets the result
    as its first argument. A job that you write as `task.call(…)` gets only its own arguments.

    If a job in the chain fails permanently or is cancelled, the later jobs are cancelled. A retry of the failed job
    with `dependents=True` restores them. With the option `on_dep_failure`, they run anyway or keep waiting instead.

    Raises UsageError if the chain is empty.
    """
    if not calls:
        raise UsageError("chain() got no steps. It takes calls of tasks, as in chain(fetch.call(1), store.partial()).")
    linked = Chain(calls)
    _link(linked, (), None)
    return linked


def group(*steps: Step | Iterable[Step]) -> Group:
    """Run calls and chains in parallel, given one by one or as iterables: `group(fetch.call(page) for page in pages)`.

    A group inside a chain works like Celery's chord: the next call in the chain waits for every member of the group. If
    you write that call as `task.partial(…)`, it gets a list of the members' results. Nested groups are flattened, so
    you get one list, and not a list of lists.
    """
    given = [member for step in steps for member in _as_iterable(step)]
    return Group(member for step in given for member in (step.steps if isinstance(step, Group) else (step,)))


def _as_iterable(step: Any) -> Iterable[Any]:
    is_collection = isinstance(step, Iterable) and not isinstance(step, _Composition)
    return cast("Iterable[Any]", step) if is_collection else [step]


def _link(
    step: Step, parents: tuple[Call[Any], ...], results: CallResults | None
) -> tuple[tuple[Call[Any], ...], CallResults | None]:
    """Make one step of a chain wait for `parents`, and return the `parents` and `results` for the next step.

    `results` are the calls whose return values become this step's first argument, if it is a `task.partial(…)`.
    """
    if isinstance(step, Call):
        # Skip dependencies that the step already has, as it may if it belongs to a nested chain.
        linked = set(step.parents)
        step.after(*(parent for parent in parents if parent not in linked))
        if isinstance(step, PartialCall) and results is not None:
            step.input = results
        return (step,), step
    if isinstance(step, Chain):
        for member in step.steps:
            parents, results = _link(member, parents, results)
        return parents, results
    ends = [_link(member, parents, results) for member in step.steps]
    last_calls = tuple(dict.fromkeys(call for calls, _ in ends for call in calls))
    return last_calls or parents, [member_results for _, member_results in ends]
