"""Choose the steps of a random sequence, each according to the jobs that exist at that moment."""

from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any, NamedTuple

from relet import State
from tests.combinations.calls import CUSTOMERS, ORDER_KEYS, QUEUES, CallSource, Spec
from tests.combinations.model import Model

PENDING = (State.WAITING, State.SCHEDULED, State.READY)
FINISHED = (State.SUCCEEDED, State.CANCELLED)
BULK_VERBS = {
    "cancel": (*PENDING, State.RUNNING),
    "snooze": PENDING,
    "prioritize": PENDING,
    "retry": (State.DEAD,),
    "resolve": (State.DEAD,),
    "reopen": (State.DEAD,),
    "again": FINISHED,
    "delete": (*FINISHED, State.DEAD),
}
"""The kinds of bulk action, each with the states of the jobs that it changes."""


class Step(NamedTuple):
    """A call of a method of `Player`."""

    name: str
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}  # noqa: RUF012  it is never changed

    def __str__(self) -> str:
        arguments = [*map(_source_of, self.args), *(f"{key}={_source_of(value)}" for key, value in self.kwargs.items())]
        return f"play.{self.name}({', '.join(arguments)})"


def _source_of(value: Any) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_source_of, value))}]"
    if isinstance(value, dict) and "name" in value:
        described = [f"{key}={_source_of(each)}" for key, each in value.items() if key != "name"]
        return f"call({', '.join([repr(value['name']), *described])})"
    return repr(value)


Arguments = tuple[tuple[Any, ...], dict[str, Any]]
Draw = Callable[["StepSource"], Arguments | None]
"""A function that draws the arguments of a step, or returns None if the step has nothing to act on."""


def _choices(*choices: tuple[Any, ...]) -> Draw:
    return lambda source: (tuple(source.rng.choice(values) for values in choices), {})


def _job_in(states: tuple[State, ...], *choices: tuple[Any, ...]) -> Draw:
    def draw(source: "StepSource") -> Arguments | None:
        names = [job.name for job in source.model.known_jobs() if job.info.state in states]
        return _choices(tuple(names), *choices)(source) if names else None

    return draw


def _line(source: "StepSource") -> Arguments | None:
    keys = {job.info.order for job in source.model.known_jobs() if job.is_unfinished or job.is_dead}
    used = tuple(key for key in ORDER_KEYS if key in keys)
    return _choices(used)(source) if used else None


def _paused(*kinds: str) -> Draw:
    def draw(source: "StepSource") -> Arguments | None:
        names = tuple(name for kind, name in list(source.model.pauses) if kind in kinds)
        return _choices(names)(source) if names else None

    return draw


def _enqueue(source: "StepSource") -> Arguments:
    return tuple(source.draw_calls(source.rng.choice((1, 1, 1, 2, 3)))), source.draw_transaction()


def _batch(source: "StepSource") -> Arguments:
    kinds = [kind for kind in ("on_complete", "on_success", "on_failure") if source.rng.random() < 0.4]
    members = source.rng.randint(1, 3)
    calls = source.draw_calls(members + len(kinds))
    callbacks = dict(zip(kinds, calls[members:], strict=True))
    source.batches.append(next(source.names))
    return (source.batches[-1], *calls[:members]), source.draw_transaction() | callbacks


def _bulk(source: "StepSource") -> Arguments | None:
    rng = source.rng
    verb = rng.choice((*BULK_VERBS, "cancel", "cancel", "snooze"))
    jobs = [job.info for job in source.model.known_jobs() if job.info.state in BULK_VERBS[verb]]
    if not jobs:
        return None
    job = rng.choice(jobs)
    filters: list[dict[str, Any]] = [{"state": str(job.state)}, {"queue": job.queue}, {"task": job.task}]
    source.bulk_actions.append(next(source.names))
    options = {"dependents": rng.random() < 0.5} if verb == "retry" else {}
    return (source.bulk_actions[-1], verb), rng.choice(filters) | options


def _retry_by_filter(source: "StepSource") -> Arguments | None:
    tasks = [job.info.task for job in source.model.known_jobs() if job.is_dead]
    if not tasks:
        return None
    task = {"task": source.rng.choice(tasks)}
    filters = ({}, {"state": "dead"}, {"reason": "interrupted"}, task, task | {"error": "e"})
    return (source.rng.random() < 0.5,), source.rng.choice(filters)


def _line_without_id(source: "StepSource") -> Arguments | None:
    arguments = _line(source)
    return arguments and (arguments[0], {"by_id": False})


def _while_running(source: "StepSource") -> Arguments | None:
    return ((), {}) if any(job.info.state is State.RUNNING for job in source.model.known_jobs()) else None


def _undo_bulk(source: "StepSource") -> Arguments | None:
    return _choices(tuple(source.bulk_actions[-2:]))(source) if source.bulk_actions else None


_LIMITS = ("slots", "rate")
_DURATIONS = (None, None, 5)

ALWAYS: dict[str, tuple[float, Draw]] = {
    "enqueue": (12, _enqueue),
    "start": (5, _choices()),
    "finish": (3, _choices((0, 1))),
    "work": (4, _choices((1, 2, 50))),
    "advance": (3, _choices((1, 4, 30))),
}
"""The steps of every sequence, each with its weight and a function that draws its arguments."""
SOMETIMES: dict[str, tuple[float, Draw]] = {
    "batch": (5, _batch),
    "emit": (1, _choices()),
    "extend_waits": (2, _choices((5, 40))),
    "crash": (2, _choices()),
    "prune": (3, _choices()),
    "sweep": (1, _choices()),
    "pause_queue": (1, _choices(QUEUES, _DURATIONS)),
    "drain_queue": (1, _choices(QUEUES)),
    "resume_queue": (2, _choices(QUEUES)),
    "limit_queue": (1, _choices(QUEUES, (None, "2/10s"))),
    "share_queue": (1, _choices(QUEUES, CUSTOMERS)),
    "hold_customer": (3, _choices(CUSTOMERS, _DURATIONS, (None, None, "1/5s"))),
    "resume_customer": (3, _paused("customer", "throttle")),
    "pause_limit": (1, _choices(_LIMITS, _DURATIONS)),
    "resume_limit": (2, _paused("limit")),
    "set_slots": (0.5, _choices((1, 2))),
    "cancel": (3, _job_in((*PENDING, State.RUNNING), ("", "", "own", "app"))),
    "cancel_keeping_steps": (3, _job_in((*PENDING, State.RUNNING))),
    "retry": (5, _job_in((State.DEAD,), (False, True))),
    "resolve": (2, _job_in((State.DEAD,))),
    "undo_flow": (2, _job_in((State.DEAD,))),
    "delete": (3, _job_in((*FINISHED, State.DEAD))),
    "again": (2, _job_in((*FINISHED, State.DEAD))),
    "snooze": (2, _job_in(PENDING, (None, 5, 40))),
    "prioritize": (1, _job_in(PENDING)),
    "release": (2, _job_in((State.RUNNING,))),
    "retry_line": (1, _line),
    "skip_line": (1, _line),
    "release_line": (1, _line),
    "purge_queue": (1, _choices(QUEUES)),
    "cancel_all": (1, _choices(CUSTOMERS)),
    "retry_all": (1, _choices((False, True))),
    "bulk": (5, _bulk),
    "undo_bulk": (6, _undo_bulk),
}
"""The steps of which each sequence uses a random part."""
INTERRUPTING: dict[str, tuple[float, Draw]] = {
    "start_once": (14, _choices()),
    "crash": (12, _while_running),
    "stop": (6, _while_running),
    "give_back": (1, _choices()),
    "set_breaker": (1, _choices((False, True))),
    "retry_all": (12, _retry_by_filter),
    "retry_line": (2, _line_without_id),
    "again_all": (2, _choices()),
    "cancel": (6, _job_in((State.READY, State.RUNNING))),
    "bulk": (8, _bulk),
}
"""The further steps of a sequence that is about interrupted jobs with `at_most_once`."""


class StepSource:
    """Draws the steps of a sequence."""

    def __init__(self, rng: Random, model: Model, *, interrupts: bool) -> None:
        self.rng = rng
        self.model = model
        self.names = (f"j{number}" for number in count(1))
        self.batches: list[str] = []
        self.bulk_actions: list[str] = []
        self._calls = CallSource(rng, self.names, interrupts=interrupts)
        self._transactions = rng.choice((("",), ("", "own", "app")))
        self._kinds = ALWAYS | {name: kind for name, kind in SOMETIMES.items() if rng.random() < 0.35}
        if interrupts:
            self._kinds |= INTERRUPTING
        if "bulk" in self._kinds:
            self._kinds["undo_bulk"] = SOMETIMES["undo_bulk"]

    def draw(self) -> Step:
        while True:
            (name,) = self.rng.choices(list(self._kinds), [weight for weight, _ in self._kinds.values()])
            if (arguments := self._kinds[name][1](self)) is not None:
                return Step(name, *arguments)

    def draw_calls(self, number: int) -> list[Spec]:
        """Draw calls that may come after recent jobs and batches, and after each other."""
        parents = [*self.batches[-2:], *[job.name for job in self.model.known_jobs() if job.spec][-5:]]
        calls: list[Spec] = []
        for _ in range(number):
            calls.append(self._calls.draw([*parents, *(spec["name"] for spec in calls)]))
        return calls

    def draw_transaction(self) -> dict[str, Any]:
        kind = self.rng.choice(self._transactions)
        return {"tx": kind} if kind else {}
