"""Generate the parts of the Python API reference that the guides link to, so that they can be read in the repository."""

from __future__ import annotations

import inspect
import re
from pathlib import Path
from typing import Any

from docs.generators.api import PUBLIC_OBJECTS, PublicObject, as_attribute, async_names, listed_members, options_table
from docs.generators.markdown import cell, page, table
from docs.generators.signatures import docstring_text, fields_of, short_signature_of
from relet import Breaker
from relet.app.tasks.options import CallOptions, TaskOptions

SUMMARIZED = {
    "ctx": ("Context", "A task gets `ctx` if its first parameter is `ctx: Context`."),
    "ctx.lease": ("Lease", "A worker holds a [lease](../how-it-works.md) on the jobs that it runs."),
    "flow": (
        "Flow",
        (
            "A [flow](../how-to/flows.md) gets `flow` as its first parameter, which also has the members of `ctx`. An "
            "`async def` flow takes an `AsyncFlow`, and awaits the same methods."
        ),
    ),
    "t": ("Test harness", "The fixture `relet_test` returns the [test harness](../how-to/testing.md) `t`."),
    "app.dead": ("Dead letters", "`app.dead` manages the jobs that have [failed permanently](../how-to/failures.md)."),
}
"""The title and the introduction of each section, by the name of its object."""


def options() -> str:
    """Return the page with all options of a task, a call and a circuit breaker."""
    task_options = fields_of(TaskOptions)
    call_options = fields_of(CallOptions)
    shared = [name for name, field in call_options.items() if name in task_options and not field.doc]
    return page(
        "Options of tasks and calls",
        'A `Duration` is a number of seconds, a `timedelta`, or text such as `"30s"` or `"1h30m"`.',
        "## Options of a task",
        "Pass these to `@app.task(…)`. They apply to all jobs of the task.",
        options_table(TaskOptions),
        "## Options of a call",
        f"Pass these to `task.options(…)`. A call can override its task's {_names(shared)}, and also takes:",
        options_table(CallOptions, without=shared),
        "## Options of a circuit breaker",
        docstring_text(Breaker.__doc__),
    )


def methods() -> str:
    """Return the page with one line for each member of the objects that are used most, and all async methods."""
    rows = [(f"`{entry.name}`", _names(names)) for entry in PUBLIC_OBJECTS if (names := async_names(entry))]
    return page(
        "Methods at a glance",
        "For the types, details and errors of a method, use `help()`, or the [API reference](api.md) of the site.",
        *(_section(entry) for name in SUMMARIZED for entry in PUBLIC_OBJECTS if entry.name == name),
        "## Async methods",
        "Each of these does the same as the method without the `a`, but does not block the event loop. Call any other "
        "method that uses the database through `asyncio.to_thread`.",
        table(("Object", "Methods"), rows),
    )


def _section(entry: PublicObject) -> str:
    title, introduction = SUMMARIZED[entry.name]
    source = Path(inspect.getfile(entry.kind)).as_posix().rpartition("/relet/")[2]
    lines = [_line(f"{entry.name}.{name}", value) for name, value in listed_members(entry).items()]
    details = f"[Its source](../../src/relet/{source}) has the full docstrings."
    return "\n\n".join([f"## {title}", f"{introduction} {details}", "\n".join(lines)])


def _line(name: str, value: Any) -> str:
    """Describe a member by the first paragraph of its docstring."""
    is_method = inspect.isfunction(value)
    doc = inspect.getdoc(value) if is_method else as_attribute(value).doc
    summary = re.split(r"\n\s*\n", doc or "")[0]
    return f"- `{short_signature_of(name, value) if is_method else name}`: {cell(summary)}"


def _names(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)
