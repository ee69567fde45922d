"""Describe a call as plain data, and draw random ones.

A description is a dict. It has a `name` that is unique in its sequence, optionally the keys in `OWN_KEYS`, and options
of `task.options(…)`. In these, `after` lists names, and `at` is a number of seconds from now.
"""

from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any

from relet import State

Spec = dict[str, Any]

OWN_KEYS = ("name", "task", "customer", "does", "children", "starts")
"""`does` is the job's behaviour. A flow waits for the calls in `children`, and any job enqueues those in `starts`."""

CUSTOMERS = ("ann", "bob")
QUEUES = ("default", "other")
ORDER_KEYS = ("line1", "line2")
UNIQUE_KEYS = ("key1", "key2")
TASKS = (
    "plain",
    "plain",
    "plain",
    "plain",
    "limited",
    "limited",
    "rated",
    "once",
    "flow",
    "limited_flow",
    "chunked",
    "chunked",
    "handled",
    "handled_flow",
    "pipeline",
)
ONCE = ("once", "limited_once")
"""The tasks with `at_most_once`."""
FLOWS = ("flow", "limited_flow", "handled_flow", "pipeline")
HANDLERS = {State.DEAD: "on_failure", State.CANCELLED: "on_cancel"}
"""The handlers of the tasks "handled" and "handled_flow"."""
BEHAVIOURS = ("fail", "reject", "reject", "fail once", "snooze", "overrun")
FLOW_BEHAVIOURS = ("fail", "reject", "sleep", "wait", "timed wait")

Draw = Callable[[Random, Sequence[str]], Spec]


def _one_of(option: str, *values: object) -> Draw:
    return lambda rng, _parents: {option: rng.choice(values)}


def _with_unique_key(**options: object) -> Draw:
    return lambda rng, _parents: {"unique": rng.choice(UNIQUE_KEYS), **options}


def _after(rng: Random, parents: Sequence[str]) -> Spec:
    return {"after": rng.sample(parents, min(len(parents), rng.choice((1, 1, 2))))} if parents else {}


OPTIONS: dict[str, tuple[float, Draw]] = {
    "delay": (0.15, _one_of("delay", 2, 20)),
    "at": (0.05, _one_of("at", 2, 20)),
    "priority": (0.1, _one_of("priority", "low", "high")),
    "queue": (0.2, _one_of("queue", "other")),
    "unique": (0.3, _with_unique_key()),
    "on_conflict": (
        0.12,
        lambda rng, _: {
            "unique": "key1",
            "on_conflict": rng.choice(("replace", "replace", "supersede", "supersede", "raise")),
        },
    ),
    "debounce": (0.06, _with_unique_key(debounce=3)),
    "max_wait": (0.03, _with_unique_key(debounce=3, max_wait=4)),
    "rerun": (0.12, _with_unique_key(rerun=True)),
    "expires": (0.15, _one_of("expires", 3, 25)),
    "deadline": (0.07, _one_of("deadline", 3, 25)),
    "timeout": (0.1, _one_of("timeout", 1)),
    "max_attempts": (0.2, _one_of("max_attempts", 1)),
    "tags": (0.1, _one_of("tags", {"colour": "red"})),
    "requires": (0.1, _one_of("requires", {"region": "eu"})),
    "fair_by": (0.15, _one_of("fair_by", "{customer}")),
    "order": (0.35, _one_of("order", *ORDER_KEYS)),
    "order_on_dead": (0.12, lambda rng, _: {"order": rng.choice(ORDER_KEYS), "order_on_dead": "continue"}),
    "notify": (0.05, _one_of("notify", "https://hooks.invalid/never-sent")),
    "after": (0.3, _after),
    "on_dep_failure": (0.3, _one_of("on_dep_failure", "run", "hold")),
}
"""For each option of a call, its usual probability and a function that draws its value. `tx` is an argument of steps."""

_CONTRADICTIONS = (
    ("delay", "at"),
    ("debounce", "on_conflict"),
    ("max_wait", "on_conflict"),
    ("rerun", "on_conflict"),
)
_CHANGES_EXISTING_JOB = ("debounce", "max_wait", "rerun", "on_conflict")


def call(name: str, **described: Any) -> Spec:
    """Describe a call. Printed sequences use this function."""
    return {"name": name, **described}


def options_of(spec: Spec) -> Spec:
    """Return the part of a description that is meant for `task.options`."""
    return {key: value for key, value in spec.items() if key not in OWN_KEYS}


def unique_key_of(spec: Spec) -> tuple[str, str] | None:
    return (spec.get("task", "plain"), spec["unique"]) if "unique" in spec else None


def nested_in(spec: Spec) -> list[Spec]:
    """Return the calls that this call's flow enqueues itself."""
    return [*spec.get("children", ()), *spec.get("starts", ())]


class CallSource:
    """Draws the calls of one sequence.

    Each sequence leaves out some features and favours others, because a few features that meet often show more faults
    than many that meet rarely (Groce and others, "Swarm Testing", 2012).
    """

    def __init__(self, rng: Random, names: Iterator[str], *, interrupts: bool) -> None:
        self._rng = rng
        self._names = names
        self._chances = {option: chance * rng.choice((0, 0, 1, 2.5)) for option, (chance, _) in OPTIONS.items()}
        self._tasks = rng.sample(TASKS, rng.randint(1, 4))
        if interrupts:
            self._tasks = [rng.choice(ONCE), rng.choice(("flow", self._tasks[0]))]
        self._child_tasks = [*self._tasks, *(ONCE if interrupts else ("plain", "plain"))]
        self._failure_chance = rng.choice((0.1, 0.3, 0.6))

    def draw(self, parents: Sequence[str], depth: int = 0) -> Spec:
        """Draw a call, which may come after some of `parents`."""
        rng = self._rng
        task = rng.choice(self._tasks if depth == 0 else self._child_tasks)
        task = "plain" if task in FLOWS and depth > 1 else task
        spec = call(next(self._names), task=task, customer=rng.choice(CUSTOMERS))
        if rng.random() < self._failure_chance:
            spec["does"] = rng.choice(FLOW_BEHAVIOURS if task in FLOWS else BEHAVIOURS)
        for option, (_, draw) in OPTIONS.items():
            if rng.random() < self._chances[option]:
                spec |= draw(rng, parents)
        self._drop_contradictions(spec)
        if task == "chunked":  # An item has no order key, and its name is its only argument.
            tenant = {"fair_by": spec["customer"]} if "fair_by" in spec else {}
            return {key: spec[key] for key in spec if key not in ("customer", "order", "order_on_dead")} | tenant
        if task in FLOWS and rng.random() < 0.6:
            spec["children"] = [self.draw(parents, depth + 1) for _ in range(rng.choice((1, 1, 2)))]
        if task in FLOWS and rng.random() < 0.2:
            spec["starts"] = [self.draw(parents, depth + 1)]
        if task not in FLOWS and "unique" in spec and rng.random() < 0.3:
            keys = {key: spec[key] for key in ("task", "customer", "unique", "order") if key in spec}
            spec["starts"] = [call(next(self._names), **keys)]
        return spec

    def _drop_contradictions(self, spec: Spec) -> None:
        """Remove options that `task.options` would refuse, so that few steps are wasted."""
        for kept, dropped in _CONTRADICTIONS:
            if kept in spec:
                spec.pop(dropped, None)
        if "order" in spec and any(option in spec for option in _CHANGES_EXISTING_JOB):
            for option in self._rng.choice((_CHANGES_EXISTING_JOB, ("order", "order_on_dead"))):
                spec.pop(option, None)
        for option in ("expires", "deadline"):
            if spec.get(option, 99) <= max(spec.get("delay", 0), spec.get("at", 0), spec.get("debounce", 0)):
                spec[option] = 25
