"""Generate the Python API reference from the signatures and docstring summaries of the public objects."""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator, Mapping
from enum import Enum
from itertools import pairwise
from typing import Any, NamedTuple, cast

import relet
from docs.made.markdown import cell, field_docs, page
from relet import App, Batch, Call, Context, Enqueue, Flow, Job, Routine, Task
from relet.app.admin_api import AdminMixin
from relet.app.dead import DeadConditions
from relet.app.jobs import JobConditions
from relet.app.options import CallOptions, TaskOptions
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
    "app": {
        *(
            "submit",
            "asubmit",
            "submit_batch",
            "asubmit_batch",
            "left_by_parents",
            "hash_key",
            "keep_at",
            "warn_on_loop",
            "try_out",
            "context_of",
            "moved",
        ),
        *(
            "rehearse",
            "follow",
            "open_store",
            "transactions",
            "who",
            "threads",
            "patience",
            "around",
            "mocked",
            "default_cron_zone",
            "when_enqueued",
            "write_jobs",
        ),
        *(
            "inbound_hooks",
            "queue_limits_of_code",
            "limits_of_code",
            "weights_of_code",
            "breakers_of_code",
            "budgets_of_code",
        ),
        *("schedules_of_code", "tracing"),
    },
    "call": {"args", "kwargs", "parents", "task"},
    "task": {
        "said",
        "around",
        "new_job",
        "job_of",
        "tx",
        "left_by_parents",
        "keep_at",
        "bonds",
        "spares",
        "prices",
        "tracing",
    },
    "routine": {"kind"},
    "schedule": {"kind"},
    "app.schedules": {"definition"},
    "worker": {"died"},
}
"""The members that the page omits. They have no underscore because other modules use them, but are not for users."""

USUAL_ERRORS = {"Raises NotFound.", "Raises UsageError."}
"""The docstring sentences that the page omits, because its introduction states them once for all methods."""

OPTIONS = (
    ("Options of a task", TaskOptions),
    ("Options of a call", CallOptions),
    ("Filters of app.jobs", JobConditions),
    ("Filters of app.dead", DeadConditions),
)


def api() -> str:
    """Render api.md."""
    return page(
        "API",
        """
        A **duration** is a number of seconds, a `timedelta`, or a text such as `"250ms"`, `"30s"`, `"5m"`, `"1h30m"`, `"2d"`,
        `"1w"`. It is zero or more, and 100 years at most. A **moment** is a `datetime` with a time zone. Ids are `UUID`s, or
        their texts. Times that are returned are in UTC. What a method returns has its fields in [Records](json.md), and what it
        raises is listed in [Errors](errors.md). `help(app.jobs.cancel)` shows the full text.

        Methods that change something also take `by`, the name for the audit log: by default the process's user. All may be called
        from any thread. A second name after a method is its async version. A handle (`app.queues["mail"]`) has a `name`, and
        creating it does not read the store. Unless a method says otherwise, a job or name that does not exist raises `NotFound`
        (any queue exists), and a wrong argument raises `UsageError`.
        """,
        "## What users import\n\nFrom `relet`:",
        _exports_list(),
        *map(_object_section, PUBLIC_OBJECTS),
        *(_options_section(title, kind) for title, kind in OPTIONS),
        """
        ## What can be an argument or a result

        JSON by type hints: text, numbers, booleans, None, lists, tuples, sets, dictionaries, dataclasses, `TypedDict`,
        `NamedTuple`, enums, `datetime`, `date`, `time`, `timedelta`, `UUID`, `Decimal`, `Path`, `bytes`; classes of msgspec,
        attrs and pydantic; and unions that can be told apart in JSON. Without a hint, what `json.dumps` takes.

        - Integers fit 64 bits. Floats are finite. Text has no NUL and no lone surrogates. Datetimes have a time zone.
        - Nothing is nested deeper than 100 levels. Arguments, and a result, are 256 kB at most (`max_payload`).
        - What would arrive changed is refused when it is sent, with [few exceptions](../how-to/enqueue.md#arguments).
          The same payload is valid or invalid on every engine.
        """,
    )


def _exports_list() -> str:
    """List the names that `relet` exports, and describe each one that has no section of its own."""
    titles = {entry.kind: entry.title for entry in PUBLIC_OBJECTS}
    exports = {name: getattr(relet, name) for name in relet.__all__}
    with_section = [name for name, export in exports.items() if export in titles]
    lines = [
        f"- `{name}{_call_signature(export)}`: {_summary(inspect.getdoc(export))}"
        for name, export in exports.items()
        if name not in with_section
    ]
    return "\n".join([f"- {', '.join(f'`{name}`' for name in with_section)}: see below.", *lines])


def _call_signature(export: object) -> str:
    has_signature = callable(export) and not (inspect.isclass(export) and issubclass(export, Enum | Routine))
    return f"({_format_parameters(export)})" if has_signature else ""


def _object_section(entry: PublicObject) -> str:
    guide_link = f" [Guide](../how-to/{entry.guide}.md)." if entry.guide else ""
    heading = f"## {entry.title}\n\n" if entry.title else ""
    intro = _summary(inspect.getdoc(entry.kind)).removeprefix(f"`{entry.name}`").lstrip(":. ")
    lines = [f"{heading}`{entry.name}`{': ' if intro else '.'}{intro}{guide_link}"]
    members = dict(_public_members(entry.kind))
    base = next((candidate for candidate in PUBLIC_OBJECTS if candidate.kind in entry.kind.__mro__[1:]), None)
    inherited = [name for name in members if base and members[name] is dict(_public_members(base.kind)).get(name)]
    items = [
        _member_line(entry.name, name, value, members)
        for name, value in members.items()
        if name not in INTERNAL.get(entry.name, ()) and name not in inherited and not _is_async_version(name, members)
    ]
    if base:
        items.append(f"- Everything else is as for `{base.name}`.")
    return "\n\n".join([*lines, "\n".join(items)])


def _is_async_version(name: str, members: Mapping[str, object]) -> bool:
    """Return whether `name` is the async version of another member, as `acancel` is of `cancel`."""
    return name.removesuffix("_").startswith("a") and name.removesuffix("_")[1:] in members


def _member_line(owner: str, name: str, value: object, members: Mapping[str, object]) -> str:
    async_name = next((other for other in (f"a{name}", f"a{name}_") if other in members), None)
    also = f", `{async_name}`" if async_name else ""
    if isinstance(value, str):
        return f"- `{owner}.{name}`: {_summary(value)}"
    call = f"({_format_parameters(value)})" if inspect.isfunction(value) else ""
    return f"- `{owner}.{name}{call}`{also}: {_summary(inspect.getdoc(value))}"


def _public_members(kind: type[Any]) -> Iterator[tuple[str, object]]:
    """Yield the public members of a class in source order. For an instance attribute, the value is its docstring."""
    seen: set[str] = set()
    for cls in kind.__mro__:
        if cls.__module__.startswith("relet"):
            for name, value in {**vars(cls), **dict(_documented_attributes(cls))}.items():
                if (
                    name not in seen
                    and not name.startswith("_")
                    and cls is not AdminMixin
                    and not _is_migration_hint(value)
                ):
                    seen.add(name)
                    yield name, value


def _is_migration_hint(value: object) -> bool:
    """Return whether a member only mimics another job queue's API, in order to point to Relet's equivalent."""
    return type(value).__module__ == "relet.app.migration_hints"


def _documented_attributes(cls: type[Any]) -> Iterator[tuple[str, str]]:
    """Yield the name and docstring of each documented attribute that the class's `__init__` assigns."""
    body = ast.parse(textwrap.dedent(inspect.getsource(cls.__init__))).body[0] if "__init__" in vars(cls) else None
    statements = body.body if isinstance(body, ast.FunctionDef) else []
    for statement, following in pairwise(statements):
        if (
            isinstance(statement, ast.Assign | ast.AnnAssign)
            and isinstance(following, ast.Expr)
            and isinstance(following.value, ast.Constant)
        ):
            target = statement.targets[0] if isinstance(statement, ast.Assign) else statement.target
            yield ast.unparse(target).removeprefix("self."), str(following.value.value)


def _format_parameters(function: Any) -> str:
    """Format a function's parameters, omitting `self`, private ones, and the `by` parameter for the audit log."""
    parts: list[str] = []
    has_star = False
    for parameter in inspect.signature(function).parameters.values():
        if (
            parameter.name == "self"
            or parameter.name.startswith("_")
            or (parameter.name == "by" and parameter.default == "")
        ):
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not has_star:
            parts.append("*")
            has_star = True
        prefix = {parameter.VAR_POSITIONAL: "*", parameter.VAR_KEYWORD: "**"}.get(parameter.kind, "")
        parts.append(
            f"{prefix}{parameter.name}"
            + ("" if parameter.default is parameter.empty else f"={_format_default(parameter.default)}")
        )
    return ", ".join(parts)


def _format_default(value: object) -> str:
    """Format a default value as Python source. The marker for "leave unchanged" is shown as `…`."""
    text = repr(value).replace("'", '"')
    if type(value).__name__ == "Kept":
        return "…"
    names = (
        [item.__name__ for item in cast("tuple[object, ...]", value) if inspect.isclass(item)]
        if type(value) is tuple
        else []
    )
    return f"({', '.join(names)},)" if names else text


def _options_section(title: str, kind: type[Any]) -> str:
    """Render a section of options.

    Undocumented options, and call options shared with tasks, are grouped in one line.
    """
    task_options = TaskOptions.__annotations__ if kind is CallOptions else {}
    docs = {name: "" if name in task_options else doc for name, doc in _fields(kind)}
    items = [f"- `{name}`: {cell(doc)}" for name, doc in docs.items() if doc]
    others = ", ".join(f"`{name}`" for name, doc in docs.items() if not doc)
    items += [f"- {others}{': as for a task' if task_options else ''}."] if others else []
    return f"## {title}\n\n{cell(kind.__doc__ or '')}\n\n" + "\n".join(items)


def _fields(kind: type[Any]) -> Iterator[tuple[str, str]]:
    for base in getattr(kind, "__orig_bases__", ()):
        if inspect.isclass(base):
            yield from _fields(base)
    node = ast.parse(textwrap.dedent(inspect.getsource(kind))).body[0]
    if isinstance(node, ast.ClassDef):
        yield from field_docs(node)


def _summary(doc: str | None) -> str:
    """Return the first sentence of a docstring, plus the sentences of its first paragraph on results and errors.

    The page omits the rest, because the reader's editor shows the full docstring.
    """
    text = " ".join((doc or "").partition("\n\n")[0].split())
    first, *others = re.split(
        r"(?<=[a-z0-9`)]\.) (?=[A-Z`])", text.removesuffix(":") + ("." if text.endswith(":") else "")
    )
    contract = [
        sentence
        for sentence in others
        if sentence.startswith(("Raises", "False:", "Returns")) and sentence not in USUAL_ERRORS
    ]
    return cell(" ".join([first, *contract]))
