"""Generate the reference for the record classes, which the Python API, `--json` and the HTTP API all return."""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator
from importlib import import_module
from pkgutil import iter_modules
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

from msgspec import Struct

import relet
import relet.app.admin
import relet.app.tasks
import relet.records
from docs.generators.markdown import cell, field_docs
from relet.app.tasks.limit import TaskLimit
from relet.app.tasks.options import CallSpec, TaskSpec
from relet.records.record import OPENAPI_NAMES, Record

SUBJECTS = {
    "Job records": ("jobs", "dead", "flows"),
    "Queue and schedule records": ("queues", "limits", "breakers", "costs", "schedules"),
    "Monitoring records": ("status", "health", "workers", "slots", "cluster", "alerts"),
}
"""The modules whose records are on each page, by its title. The remaining records share one more page."""


def records() -> dict[str, list[str]]:
    """Return the sections of each page, by its title."""
    titles = {module: title for title, modules in SUBJECTS.items() for module in modules}
    pages: dict[str, list[str]] = {title: [] for title in SUBJECTS}
    for name, kind in record_classes().items():
        title = titles.get(kind.__module__.rpartition(".")[2], "Other records")
        pages.setdefault(title, []).append(_section(name, kind))
    return {**pages, "What commands print": _command_outputs()}


def _command_outputs() -> list[str]:
    width = max(len(command) for command, _ in COMMAND_OUTPUTS if len(command) < WIDTH)
    lines = [f"{command:{width}}  {form}" for command, form in COMMAND_OUTPUTS]
    return [
        "With `--json`, a command prints the object below. With `--jsonl`, it prints each record on its own line.",
        "```text\n" + "\n".join(lines) + "\n```",
        "`relet demo --json` and `relet top --jsonl` keep printing objects, one per line, until they exit.",
    ]


WIDTH = 50
"""Commands of this length or more are ignored when aligning the column that shows each command's output."""
COMMAND_OUTPUTS = (
    ("relet enqueue", "Enqueued"),
    ("relet enqueue --wait", "Job"),
    ("relet enqueue --file", "EnqueuedFile"),
    ("relet run TASK", '{"result": any, "logs": [...], "progress": [...]}'),
    ("relet run --once", '{"completed": int, "failed": int}'),
    ("relet worker --burst", "BurstSummary"),
    ("relet status", "Status"),
    ("relet jobs ls", '{"jobs": [Job], "next": id | null}'),
    ("relet jobs show", '{"job": Job, "attempts": [Attempt], "logs": [Log], "usage": [Usage]}'),
    ("relet jobs why", '{"id": id, "state": str, "why": [str]}'),
    ("relet jobs cancel, retry, rm", '{"changes": [Change]}'),
    ("relet bulk ls", '{"actions": [BulkAction]}'),
    ("relet bulk start, show, stop, undo", "BulkAction"),
    ("relet customers ls", '{"customers": [CustomerInfo], "total": int, "capped": [str]}'),
    ("relet customers holds, pause, throttle, resume", '{"holds": [HoldInfo]}'),
    ("relet customers erase", "Erasure"),
    ("relet tasks", '{"tasks": [TaskStats]}'),
    ("relet views ls, save, rm", '{"views": [SavedView]}'),
    ("relet dead ls", '{"dead": [Dead], "total": int, "next": id | null}'),
    ("relet dead show", "Dead"),
    ("relet dead stats", '{"queues": [DeadStats]}'),
    ("relet dead retry, resolve, rm", '{"changes": [Change]}'),
    ("relet dead retry ID --from", '{"id": id, "steps": [str], "dry_run": bool}'),
    ("relet flows tree", "JobTree"),
    ("relet flows skip", '{"id": id, "step": str}'),
    ("relet queues ls", '{"queues": [Queue], "capped_at": int, "breakers": [Breaker]}'),
    ("relet queues pause, resume, drain, purge", '{"queues": [Queue]}'),
    ("relet routines ls, enable, disable, pause, resume, delete", '{"routines": [Routine]}'),
    ("relet schedules ls, upsert, enable, disable, pause, resume, delete", '{"schedules": [Schedule]}'),
    ("relet routines show", '{"routine": Routine, "history": [Firing]}'),
    ("relet schedules show", '{"schedule": Schedule, "history": [Firing]}'),
    (
        "relet move",
        (
            '{"source": str, "target": str, "dry_run": bool, "jobs": {str: int}, "settings": {str: int}, '
            '"replaced": {str: int}, "application_tables": [str], "obstacles": [str]}'
        ),
    ),
    ("relet keys ls, rotate", "KeyReport"),
    ("relet lines ls", '{"lines": [LineInfo]}'),
    ("relet lines show", '{"line": LineInfo, "jobs": [Job]}'),
    ("relet lines retry, skip, release", "Change"),
    ("relet limits ls, set, pause, resume, forget", '{"limits": [Limit]}'),
    ("relet limits show", '{"limit": Limit, "keys": [LimitKey]}'),
    ("relet breakers ls, open, close, reset", '{"breakers": [Breaker]}'),
    ("relet alerts ls", '{"channels": [AlertChannel]}'),
    ("relet alerts add, test, rm", "AlertChannel"),
    ("relet alerts silences", '{"silences": [Silence]}'),
    ("relet alerts silence, unsilence", "Silence"),
    ("relet alerts forget-beat", "Beat"),
    ("relet webhooks ls, enable, disable, rm", '{"webhooks": [Webhook]}'),
    ("relet webhooks show", "Webhook"),
    ("relet webhooks add, rotate", '{"webhook": Webhook, "secret": str | null}'),
    ("relet webhooks deliveries, test, redeliver", '{"deliveries": [Delivery]}'),
    ("relet webhooks deliveries ID", '{"delivery": Delivery, "attempts": [DeliveryTry], "body": str | null}'),
    ("relet costs", '{"costs": [Cost]}'),
    ("relet budgets ls", '{"budgets": [Budget]}'),
    ("relet budgets show, set, lift", '{"budget": Budget, "keys": [Budget]}'),
    ("relet health", "Health"),
    ("relet cluster health", "ClusterHealth"),
    ("relet uptime", "Uptime"),
    ("relet scale-hint", "Scale"),
    ("relet up logs", '{"lines": [Line]}'),
    ("relet up status, describe, reload, restart, start, stop, delete, scale", '{"slots": [Slot], "pid": int}'),
    ("relet workers ls, drain, stop", '{"workers": [Worker]}'),
    ("relet leases", '{"leases": [Lease]}'),
    ("relet recover", '{"reclaimed": [Reclaimed]}'),
    ("relet audit", '{"audit": [Audit], "next": id | null}'),
    ("relet doctor", '{"findings": [Finding], "url": str, "healthy": bool}'),
    ("relet migrate", '{"engine": str, "version": int, "floor": int, "newest": int, "pending": [str], "usable": bool}'),
    ("relet backup", '{"file": str, "bytes": int, "removed": [str]}'),
    ("relet init", '{"written": [str], "kept": [str]}'),
)


INTERNAL = (TaskLimit, CallSpec, TaskSpec)
"""The structs in `relet.app` that no public method returns."""


def record_classes() -> dict[str, type[Any]]:
    """Return all record classes by their name on the page. Within each package, the job records come first."""
    classes: dict[str, type[Any]] = {}
    for package in (relet.records, relet.app.admin, relet.app, relet.app.tasks):
        for module in sorted(iter_modules(package.__path__), key=lambda info: info.name != "jobs"):
            imported = import_module(f"{package.__name__}.{module.name}")
            for kind in vars(imported).values():
                if inspect.isclass(kind) and kind.__module__ == imported.__name__ and _is_record(kind):
                    classes.setdefault(OPENAPI_NAMES.get(kind.__name__, kind.__name__).removesuffix("Out"), kind)
    return classes


def _is_record(kind: type[Any]) -> bool:
    return (
        issubclass(kind, Struct)
        and kind not in (Record, *INTERNAL)
        and not kind.__name__.startswith("_")
        and kind.__name__ not in relet.__all__
    )


def json_names(kind: type[Any]) -> dict[str, str]:
    """Return the JSON name of each field of a record, by its Python name."""
    return dict(zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True))


def _section(name: str, kind: type[Any]) -> str:
    """Render a record's section, with a list of its fields. Inherited fields are covered by a link to the base."""
    names = {kind: name for name, kind in record_classes().items()}
    parent = next((base for base in kind.__mro__[1:] if base in names), None)
    docs = dict(_all_field_docs(kind))
    hints = get_type_hints(kind)
    inherited = json_names(parent) if parent else {}
    items = [
        f"- `{field}`{'' if field == json_name else f' → `{json_name}`'} ({_linked_type(hints[field], names)})"
        + (f": {cell(docs[field])}" if docs.get(field) else "")
        for field, json_name in json_names(kind).items()
        if field not in inherited
    ]
    base = f"all fields of [{names[parent]}](../json.md#{names[parent].lower()}), and also " if parent else ""
    introduction = f"The record's Python class is `{kind.__name__}`. It has {base}these fields:"
    description = cell(inspect.getdoc(kind) or "")
    # The link to a base record makes sense only next to the description, so the two share a paragraph.
    paragraphs = [f"{description} {introduction}"] if parent else [description, introduction]
    return "\n\n".join((f"## {name}", *paragraphs, "\n".join(items)))


def _linked_type(hint: Any, names: dict[type[Any], str]) -> str:
    """Format a field's type. A type that contains another record links to that record's section."""
    text = _type_text(hint)
    words = re.findall(r"\w+", text)
    section = next((name for kind, name in names.items() if kind.__name__ in words), None)
    return f"[`{text}`](../json.md#{section.lower()})" if section else f"`{text}`"


def _type_text(hint: Any) -> str:
    """Format a resolved type hint as Python source, without the names of modules."""
    origin = get_origin(hint)
    if origin is Literal:
        return " | ".join(f'"{value}"' for value in get_args(hint))
    arguments = [_type_text(argument) for argument in get_args(hint)]
    if origin in (Union, UnionType):
        return " | ".join(arguments)
    if origin:
        return f"{origin.__name__}[{', '.join(arguments)}]"
    return {NoneType: "None", ...: "..."}.get(hint) or hint.__name__


def _all_field_docs(kind: type[Any]) -> Iterator[tuple[str, str]]:
    """Yield the name and docstring of each field of a record, including inherited fields."""
    for base in (*getattr(kind, "__orig_bases__", ()), *kind.__bases__):
        if inspect.isclass(base) and base.__module__.startswith("relet.") and base is not Record:
            yield from _all_field_docs(base)
    node = ast.parse(textwrap.dedent(inspect.getsource(kind))).body[0]
    if isinstance(node, ast.ClassDef):
        yield from field_docs(node)
