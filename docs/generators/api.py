"""Generate the Python API reference from the signatures and docstrings of the public objects."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import cache
from typing import Any, NamedTuple

import relet
from docs.generators.markdown import cell, page, table
from docs.generators.signatures import (
    Attribute,
    code_block,
    docstring_text,
    fields_of,
    instance_attributes,
    options_of,
    signature_of,
    type_text,
)
from relet import App, Batch, Call, Context, Enqueue, Flow, Job, Routine, Task
from relet.app.admin.attributes import AdminMixin
from relet.app.admin.dead import DeadConditions
from relet.app.admin.jobs import JobConditions
from relet.app.chains import Chain, Group
from relet.app.tasks.options import CallOptions, TaskOptions
from relet.app.tasks.routine_options import RoutineOptions
from relet.context.context import Lease
from relet.testing import Harness
from relet.work.worker import Worker

_APP = App("sqlite://")


class PublicObject(NamedTuple):
    """A public object on the page, with the variable name by which the page refers to it."""

    name: str
    kind: type[Any]
    title: str
    guide: str = ""
    """The name of the how-to page that explains the object, or an empty string."""


PUBLIC_OBJECTS = (
    PublicObject("app", App, "App"),
    PublicObject("task", Task, "Task", "enqueue"),
    PublicObject("call", Call, ""),
    PublicObject("job", Job, "Job", "enqueue"),
    PublicObject("ctx", Context, "Context"),
    PublicObject("enqueue", Enqueue, "Enqueue"),
    PublicObject("ctx.lease", Lease, "Lease", "effects"),
    PublicObject("flow", Flow, "Flow", "flows"),
    PublicObject("chain(…)", Chain, "Chains", "dependencies"),
    PublicObject("group(…)", Group, "Groups", "dependencies"),
    PublicObject("batch", Batch, "Batches", "dependencies"),
    PublicObject("app.batches", type(_APP.batches), ""),
    PublicObject("app.jobs", type(_APP.jobs), "Many jobs"),
    PublicObject("app.bulk", type(_APP.bulk), "Bulk actions and customers", "bulk-actions"),
    PublicObject("app.customers", type(_APP.customers), ""),
    PublicObject("app.views", type(_APP.views), ""),
    PublicObject("app.dead", type(_APP.dead), "Dead letters", "dead-letters"),
    PublicObject("app.flows", type(_APP.flows), "Flows from outside", "operate-flows"),
    PublicObject("app.queues", type(_APP.queues), "Queues", "queues"),
    PublicObject("queue", type(_APP.queues["mail"]), ""),
    PublicObject("app.routines", type(_APP.routines), "Routines", "routines"),
    PublicObject("routine", type(_APP.routines["a"]), ""),
    PublicObject("app.schedules", type(_APP.schedules), ""),
    PublicObject("schedule", type(_APP.schedules["a"]), ""),
    PublicObject("app.keys", type(_APP.keys), "Encryption keys", "encryption"),
    PublicObject("app.lines", type(_APP.lines), "Lines of order keys", "order"),
    PublicObject("line", type(_APP.lines["a"]), ""),
    PublicObject("app.limits", type(_APP.limits), "Limits", "queues"),
    PublicObject("limit", type(_APP.limits["a"]), ""),
    PublicObject("app.breakers", type(_APP.breakers), "Circuit breakers", "circuit-breakers"),
    PublicObject("breaker", type(_APP.breakers["a"]), ""),
    PublicObject("app.costs", type(_APP.costs), "Costs and budgets", "costs"),
    PublicObject("app.budgets", type(_APP.budgets), ""),
    PublicObject("budget", type(_APP.budgets["a"]), ""),
    PublicObject("app.alerts", type(_APP.alerts), "Alerts", "alerts"),
    PublicObject("app.webhooks", type(_APP.webhooks), "Webhooks", "webhooks"),
    PublicObject("webhook", type(_APP.webhooks["a"]), ""),
    PublicObject("app.figures", type(_APP.figures), "Figures"),
    PublicObject("app.workers", type(_APP.workers), "Workers"),
    PublicObject("app.leases", type(_APP.leases), ""),
    PublicObject("worker", Worker, ""),
    PublicObject("app.tokens", type(_APP.tokens), "Tokens", "http-api"),
    PublicObject("t", Harness, "Testing", "testing"),
)


INTERNAL = {
    "call": {"args", "kwargs", "parents", "task"},
    "chain(…)": {"steps"},
    "group(…)": {"steps"},
    "routine": {"kind"},
    "schedule": {"kind"},
    "app.schedules": {"definition"},
    "worker": {"died", "burst_parts", "run_results"},
}
"""The members that the page omits. They have no underscore because other modules use them, but are not for users."""

LISTED_FIRST = {"app": ("task", "routine", "enqueue_many", "enqueue_by_name", "job", "batch", "queue", "run")}
"""The members that users look for most. The others follow in the order of the source."""

OPTION_TITLES = {
    TaskOptions: "Options of a task",
    CallOptions: "Options of a call",
    JobConditions: "Filters of app.jobs",
    DeadConditions: "Filters of app.dead",
}
"""The sets of keyword arguments that have a section of their own. Other sets are listed with their method."""

_TASK_ARGUMENTS = (
    "Use keyword arguments to select jobs by the arguments that they were enqueued with. For example, `order_id=7` "
    "matches the jobs whose `order_id` is 7, whatever their other arguments are."
)
ARGUMENT_NOTES = {
    "app.worker": "Any [setting](settings.md) can be a keyword argument. The call returns a "
    "[`Worker`](#worker-class-worker), which you can also start and stop yourself.",
    "app.run": "It takes the same [settings](settings.md) as [`app.worker`](#appworker).",
    "app.around_run": "In the signature, `*given` stands for the [tasks](#task) to wrap.",
    "app.costs.total": "For the keyword arguments, see [`app.costs.sum`](#appcostssum).",
    "budget.set": "For the keyword arguments, see the table under [`app.budget`](#appbudget).",
    **dict.fromkeys(("t.enqueued", "t.assert_enqueued", "t.refute_enqueued", "t.result"), _TASK_ARGUMENTS),
}
"""Explanations for the methods whose signatures do not show which arguments they take."""


def api() -> str:
    """Render api.md."""
    return page(
        "Python API",
        """
        This page lists every public class and method under the name by which you usually reach it, for example
        `app.dead.retry` or `ctx.log`. The fields of returned records are in [Records](json.md), and the exceptions are in
        [Errors](errors.md). These rules hold for all methods:

        - A `Duration` is a number of seconds, a `timedelta`, or text such as `"250ms"`, `"30s"`, `"1h30m"` or `"2d"`. It
          is between zero and 100 years.
        - A `datetime` that you pass needs a time zone. Times that Relet returns are in UTC.
        - A `Priority` is `"low"`, `"normal"`, `"high"`, `"critical"` or an integer.
        - In a signature, `P` stands for a task's parameters, and `R` for its return type.
        - The *store* is the database that holds the jobs. The [glossary](../glossary.md) explains the other terms.
        - You can pass an id as a `UUID` or as a string.
        - The parameter `by` says who made a change, for the audit log. It defaults to the user who runs the process.
        - If a parameter's default is shown as `...`, leaving it out keeps the value that is currently set.
        - You may call any method from any thread.
        - A lookup such as `app.queues["mail"]` does not read the database. It returns a *handle*: an object with a
          `name`, whose methods act on that queue.
        - A job or name that does not exist raises `NotFound`, except that every queue name is valid. A wrong argument
          raises `UsageError`.
        """,
        *map(_object_section, PUBLIC_OBJECTS),
        _exports_section(),
        *(
            f"## {title}\n\n{docstring_text(kind.__doc__)}\n\n{_options_table(kind)}"
            for kind, title in OPTION_TITLES.items()
        ),
        """
        ## What can be an argument or a result

        Relet stores arguments and results as JSON, and uses your type hints to restore them. For example, a parameter
        that is annotated as `datetime` is stored as text, but your task receives a `datetime`. A parameter without a
        hint takes whatever `json.dumps` takes.

        A hint can be `str`, a number, `bool`, `None`, a list, tuple, set or dictionary, a dataclass, `TypedDict`,
        `NamedTuple`, an enum, `datetime`, `date`, `time`, `timedelta`, `UUID`, `Decimal`, `Path` or `bytes`. Classes of
        msgspec, attrs and pydantic work too. A union works if its members look different in JSON, as in `int | str`.
Unions of pydantic models, pydantic's own types such as `HttpUrl`, and SQLModel rows work as well. A numpy number or
boolean arrives as Python's own, and an `int` may be passed for a `Decimal`.

        The values must follow these rules:

        - Integers must fit 64 bits, and floats must be finite.
        - Text must contain no NUL character and no lone surrogate.
        - A `datetime` must have a time zone, except in a result without a hint.
        - Values may be nested 100 levels deep. The arguments of a job, and its result, may each take 256 kB
          (`max_payload`).
        - Relet refuses a value that would arrive changed, with [a few exceptions](job-rules.md#arguments-and-results). The
          rules are the same for every database.
        """,
    )


def _exports_section() -> str:
    """Describe each name that `relet` exports and that has no section of its own."""
    described = {entry.kind for entry in PUBLIC_OBJECTS}
    exports = {name: getattr(relet, name) for name in relet.__all__}
    above = ", ".join(f"`{name}`" for name, export in exports.items() if export in described)
    parts = [
        "## Other imports",
        f"This section describes the names that you can import from `relet`, except for {above}, which are above.",
    ]
    for name, export in exports.items():
        if export in described:
            continue
        parts.append(f"### `{name}`")
        if inspect.ismodule(export):
            parts.append("The module with Relet's [exception classes](errors.md).")
        elif inspect.isclass(export) and issubclass(export, Enum | Routine | Context):
            parts.append(docstring_text(export.__doc__))
        else:
            parts += [code_block(signature_of(name, export)), docstring_text(export.__doc__)]
            if inspect.isclass(export) and any(field.doc for field in fields_of(export).values()):
                parts.append(_options_table(export))
    return "\n\n".join(parts)


def _object_section(entry: PublicObject) -> str:
    parts = [f"## {entry.title}" if entry.title else ""]
    if entry.title != entry.kind.__name__ or entry.name.startswith("app."):
        parts.append(f"### `{entry.name}` (class `{entry.kind.__name__}`)")
    if entry.kind is App:
        parts.append(code_block(signature_of("app = App", App)))
    parts.append(docstring_text(inspect.getdoc(entry.kind)))
    if entry.kind is App:
        parts.append(docstring_text(App.__init__.__doc__))
    if entry.guide:
        parts.append(f"[The guide](../how-to/{entry.guide}.md) has examples.")
    members = _public_members(entry.kind)
    base = next((candidate for candidate in PUBLIC_OBJECTS if candidate.kind in entry.kind.__mro__[1:]), None)
    inherited = _public_members(base.kind) if base else {}
    if base:
        parts.append(f"`{entry.name}` also has every method and attribute of `{base.name}`.")
    first = {name: members[name] for name in LISTED_FIRST.get(entry.name, ())}
    for name, value in (first | members).items():
        is_hidden = name in INTERNAL.get(entry.name, ()) or _is_async_version(name, members)
        if not is_hidden and value != inherited.get(name):
            parts += _member_section(entry.name, name, members)
    return "\n\n".join(part for part in parts if part)


def _is_async_version(name: str, members: Mapping[str, object]) -> bool:
    """Return whether `name` is the async version of another member, as `acancel` is of `cancel`."""
    return name.startswith("a") and name.removesuffix("_")[1:] in members


def _member_section(owner: str, name: str, members: Mapping[str, Any]) -> Iterator[str]:
    value = members[name]
    full_name = f"{owner}.{name}"
    yield f"### `{full_name}`"
    if inspect.isfunction(value):
        yield code_block(signature_of(full_name, value))
        yield docstring_text(inspect.getdoc(value))
        yield ARGUMENT_NOTES.get(full_name, "")
        if options := options_of(value):
            title = OPTION_TITLES.get(options)
            if title:
                yield f"For `**options`, see [{title}](#{_anchor(title)})."
            else:
                yield f"You can pass these options as keyword arguments:\n\n{_options_table(options)}"
    else:
        attribute = _as_attribute(value)
        yield code_block(f"{full_name}: {attribute.annotation}") if attribute.annotation else ""
        yield docstring_text(attribute.doc)
    for async_name in (f"a{name}", f"a{name}_"):
        if async_name in members:
            yield f"In async code, use `{owner}.{async_name}`."


def _as_attribute(value: Any) -> Attribute:
    if isinstance(value, Attribute):
        return value
    getter = getattr(value, "fget", None) or getattr(value, "func", None)
    annotation = inspect.signature(getter).return_annotation if getter else ""
    return Attribute(type_text(annotation), inspect.getdoc(value) or "")


def _anchor(title: str) -> str:
    return title.lower().replace(".", "").replace(" ", "-")


@cache
def _public_members(kind: type[Any]) -> dict[str, object]:
    """Return the public members of a class, in the order of the source."""
    members: dict[str, object] = {}
    for cls in kind.__mro__:
        if cls.__module__.startswith("relet") and cls is not AdminMixin:
            for name, value in {**vars(cls), **dict(instance_attributes(cls))}.items():
                if not name.startswith("_") and not _is_hidden(value):
                    members.setdefault(name, value)
    return members


def _is_hidden(value: object) -> bool:
    """Return whether a member is an alias, or only mimics another job queue's API to point to Relet's equivalent."""
    return type(value).__module__ in ("relet.app.aliases", "relet.app.migration_hints")


def _options_table(kind: type[Any]) -> str:
    """Render the fields of a class. A class that extends the options of a task refers to those."""
    fields = fields_of(kind)
    task_options = fields_of(TaskOptions)
    note = ""
    if fields.keys() > task_options.keys():
        fields = {name: field for name, field in fields.items() if name not in task_options}
        note = "\n\nThe [options of a task](#options-of-a-task) are accepted too."
    if kind in (CallOptions, RoutineOptions):  # These classes document only the options that differ from a task's.
        fields = {
            name: field._replace(doc=field.doc or task_options.get(name, field).doc) for name, field in fields.items()
        }
    rows = [(f"`{name}`", _type_cell(field.annotation), cell(field.doc)) for name, field in fields.items()]
    return table(("Name", "Type", "Meaning"), rows) + note


def _type_cell(annotation: str) -> str:
    """Format a type for a table, in which Markdown renderers disagree about `|` inside backticks."""
    return f"`{annotation.replace(' | ', ' or ')}`"
