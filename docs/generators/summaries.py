"""Generate the parts of the Python API reference that the guides link to, so that they can be read in the repository."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from docs.generators.api import OPTION_TITLES, PUBLIC_OBJECTS, as_attribute, async_names, listed_members, options_table
from docs.generators.groups import CALL_OPTIONS, TASK_OPTIONS, grouped
from docs.generators.markdown import anchor, cell, code_names, page, table
from docs.generators.signatures import docstring_text, fields_of, options_of, short_signature_of
from relet import Breaker
from relet.app.admin.dead import DeadConditions
from relet.app.admin.jobs import JobConditions
from relet.app.tasks.options import CallOptions, TaskOptions


class Section(NamedTuple):
    """A section of the page of methods."""

    title: str
    objects: str
    """The names of its objects, separated by spaces."""
    introduction: str
    filters: type[Any] | None = None


SECTIONS = (
    Section("The app", "app", "`app` is your `App`."),
    Section("One job", "job", "`task.enqueue(…)` and `app.job(job_id)` return a `job`."),
    Section("Context", "ctx", "A task gets `ctx` if its first parameter is `ctx: Context`."),
    Section("Lease", "ctx.lease", "A worker holds a [lease](../how-it-works.md) on the jobs that it runs."),
    Section(
        "Flow",
        "flow",
        "A [flow](../how-to/flows.md) gets `flow` as its first parameter, which also has the members of `ctx`. An "
        "`async def` flow takes an `AsyncFlow`, and awaits the same methods. It also has `flow.cancel(task)`, which "
        "[stops a child job](../how-to/flows.md#concurrent-steps).",
    ),
    Section("Test harness", "t", "The fixture `relet_test` returns the [test harness](../how-to/testing.md) `t`."),
    Section("Many jobs", "app.jobs", "`app.jobs` finds jobs, and changes them by id or by filter.", JobConditions),
    Section(
        "Dead letters",
        "app.dead",
        "`app.dead` manages the jobs that have [failed permanently](../how-to/failures.md).",
        DeadConditions,
    ),
    Section("Queues", "app.queues queue", '`app.queues["mail"]` returns a [`queue`](../how-to/queues.md).'),
    Section(
        "Routines and schedules",
        "app.routines routine app.schedules schedule",
        '`app.routines["name"]` returns a [`routine`](../how-to/periodic.md). `app.schedules["name"]` returns a '
        "`schedule`, which also has the methods of a routine.",
    ),
    Section(
        "Limits and circuit breakers",
        "app.limits limit app.breakers breaker",
        '`app.limits["name"]` returns a [`limit`](../how-to/queues.md), and `app.breakers["name"]` a `breaker`.',
    ),
    Section(
        "Batches, flows and order keys",
        "batch app.batches app.flows app.lines line",
        '`app.batch()` returns a [`batch`](../how-to/chains.md#batches). `app.lines["key"]` returns the `line` of the '
        "jobs with that [order key](../how-to/unique.md#run-jobs-in-order).",
    ),
    Section(
        "Bulk actions and customers",
        "app.bulk app.customers app.views",
        "These do in code what the [dashboard](../how-to/dashboard.md) does.",
    ),
    Section(
        "Costs and budgets",
        "app.costs app.budgets budget",
        '`app.budgets["name"]` returns a [`budget`](../how-to/costs.md).',
    ),
    Section(
        "Operations",
        "app.workers app.leases app.figures app.alerts app.webhooks webhook app.tokens app.keys",
        '`app.webhooks["name"]` returns a [`webhook`](../how-to/webhooks.md).',
    ),
)


def options() -> str:
    """Return the page with all options of a task, a call and a circuit breaker."""
    task_options = fields_of(TaskOptions)
    call_options = fields_of(CallOptions)
    shared = [name for name, field in call_options.items() if name in task_options and not field.doc]
    own = [name for name in call_options if name not in shared]
    return page(
        "Options of tasks and calls",
        'A `Duration` is a number of seconds, a `timedelta`, or text such as `"30s"` or `"1h30m"`.',
        "## Options of a task",
        "Pass these to `@app.task(…)`. They apply to all jobs of the task.",
        *_option_tables(TaskOptions, grouped(task_options, TASK_OPTIONS, rest="Other options")),
        "## Options of a call",
        f"Pass these to `task.options(…)`. A call can override its task's {code_names(shared)}, and also takes:",
        *_option_tables(CallOptions, grouped(own, CALL_OPTIONS, rest="Other options of a call")),
        "## Options of a circuit breaker",
        docstring_text(Breaker.__doc__),
    )


def _option_tables(kind: type[Any], groups: Mapping[str, list[str]]) -> Iterator[str]:
    return (f"### {title}\n\n{options_table(kind, names)}" for title, names in groups.items())


def methods() -> str:
    """Return the page with one line for each member of the public objects, their filters, and all async methods."""
    rows = [(f"`{entry.name}`", code_names(names)) for entry in PUBLIC_OBJECTS if (names := async_names(entry))]
    return page(
        "Methods at a glance",
        "For the types, details and errors of a method, use `help()`, or the [API reference](api.md) of the site.",
        "\n".join(f"- [{one.title}](#{anchor(one.title)}): {code_names(one.objects.split())}" for one in SECTIONS),
        *(part for section in SECTIONS for part in _section(section)),
        "## Async methods",
        "Each of these does the same as the method without the `a`, but does not block the event loop. Call any other "
        "method that uses the database through `asyncio.to_thread`.",
        table(("Object", "Methods"), rows),
    )


def _section(section: Section) -> Iterator[str]:
    by_name = {entry.name: entry for entry in PUBLIC_OBJECTS}
    entries = [by_name[name] for name in section.objects.split()]
    yield f"## {section.title}"
    yield section.introduction + (_source_link(entries[0].kind) if len(entries) == 1 else "")
    yield "\n".join(
        _line(f"{entry.name}.{name}", value) for entry in entries for name, value in listed_members(entry).items()
    )
    if section.filters:
        yield f"### {OPTION_TITLES[section.filters]}"
        yield docstring_text(section.filters.__doc__)
        yield "Pass the filters as keyword arguments, where a signature above has `**query`."
        yield options_table(section.filters)


def _source_link(kind: type[Any]) -> str:
    source = Path(inspect.getfile(kind)).as_posix().rpartition("/relet/")[2]
    return f" [Its source](../../src/relet/{source}) has the full docstrings."


def _line(name: str, value: Any) -> str:
    """Describe a member by the first paragraph of its docstring."""
    is_method = inspect.isfunction(value)
    doc = inspect.getdoc(value) if is_method else as_attribute(value).doc
    summary = cell(re.sub(r":$", ".", re.split(r"\n\s*\n", doc or "")[0]))
    if not is_method:
        return f"- `{name}`: {summary}"
    return f"- `{short_signature_of(name, value)}`: {summary}{_keyword_arguments(value)}"


def _keyword_arguments(method: Any) -> str:
    """Return a sentence that names what a method's `**` parameter takes, unless its section lists that."""
    kind = options_of(method)
    if kind is None or kind in (JobConditions, DeadConditions):
        return ""
    if kind in OPTION_TITLES:
        return f" It takes the [{OPTION_TITLES[kind].lower()}](options.md#{anchor(OPTION_TITLES[kind])})."
    names = fields_of(kind).keys()
    task_options = fields_of(TaskOptions).keys()
    if names > task_options:
        own = [name for name in names if name not in task_options]
        return f" It takes the [options of a task](options.md#options-of-a-task), and {code_names(own)}."
    return f" It takes {code_names(names)}."
