"""Refuse the values of options that have the right type, but would drop jobs or run them at the wrong time.

The functions take options that `convert_options` has converted. Each error gives the spelling that was probably meant.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import datetime
from typing import Any

from relet.errors import DefinitionError, SettingsError, UsageError
from relet.formats.duration import format_us, is_duration_text
from relet.formats.textsafe import shown
from relet.job.job import NewJob
from relet.rules.limits.customer import CUSTOMER

_KEY_OPTIONS = ("unique", "order", "customer", "fair_by")
_KEYS_OF_OTHER_SYSTEMS = ("args", "second", "minute", "hour", "day")
"""What other job systems expect in options such as `unique` and `per`."""


def check_task(task: str, parameters: Collection[str], given: Mapping[str, Any]) -> None:
    """Check the options of `@app.task`. Raises DefinitionError."""
    if problem := _list_as_queue(given.get("queue") or ""):
        raise DefinitionError(f"task {task!r}: {problem}")
    keys = [(name, given.get(name)) for name in _KEY_OPTIONS]
    # Unless the task declares a customer, per="customer" may be meant as its parameter of that name.
    is_clear = CUSTOMER not in parameters or given.get("customer") or given.get("fair_by")
    keys += [("per", limit.per) for limit in given.get("limits", ()) if not (limit.per == CUSTOMER and is_clear)]
    for option, key in keys:
        if not key or not _is_constant(key):
            continue
        field = next((name for name in _names_in_declared_key(key) if name in parameters), None)
        if field or key in _KEYS_OF_OTHER_SYSTEMS or is_duration_text(key):
            example = field or next(iter(parameters), "order_id")
            raise DefinitionError(f"task {task!r}: {_describe_constant_key(option, example)}")


def check_call(task: str, parameters: Collection[str], given: Mapping[str, Any]) -> None:
    """Check the options of `task.options`. Raises UsageError."""
    for option, value in given.items():
        if isinstance(value, str) and (problem := _problem_of_text(option, value, parameters)):
            raise UsageError(f"task {task!r}: {problem}")


def _problem_of_text(option: str, text: str, parameters: Collection[str]) -> str:
    # The text itself is left out of a message about a key, because it may contain personal data.
    if option == "queue":
        return _list_as_queue(text)
    if option == "idempotency_key":
        for name in _names_in_braces(text):
            if name in parameters:
                return (
                    f"idempotency_key is not a template, so {{{name}}} would not be filled in, and all calls would "
                    f"share one key. Write an f-string, such as f'{{{name}}}'."
                )
    elif option in _KEY_OPTIONS and _is_constant(text):
        # A call's key is often the caller's data, so a name within it, or a word such as "day", is no sign of a mistake.
        for name in (text, *_names_in_braces(text)):
            if name in parameters:
                return _describe_constant_key(option, name)
    return ""


def check_queue(name: str) -> None:
    """Raise UsageError for a queue's name that is written like a list."""
    if problem := _list_as_queue(name):
        raise UsageError(problem)


def check_served_queues(served: Iterable[str], declared: Collection[str]) -> None:
    """Raise SettingsError if the setting `queues` has a list or a weight in another syntax, as in "mail default"."""
    for queue in served:
        name, _, weight = queue.rpartition(":")
        has_weight = name in declared and weight.isdigit()
        if queue not in declared and (has_weight or re.search(r"[\s;]", queue) or _list_as_queue(queue)):
            raise SettingsError(
                f"The setting queues has {shown(queue)}, which would be the name of one queue, so no worker was started. "
                f"For several queues or for weights, write mail=5,default. If that is the name, declare it with app.queue(…)."
            )


def check_reason(method: str, reason: str, advice: str = "") -> None:
    """Raise UsageError if the reason for a pause without an end is a duration."""
    if is_duration_text(reason):
        raise UsageError(
            f"{method}({reason!r}) would not end by itself, because its first argument is the reason. Nothing was changed. "
            f"{advice or f'Write {method}(until={reason!r})'}."
        )


def check_keywords(task: str, parameters: Collection[str], keywords: Mapping[str, object]) -> None:
    """Raise UsageError if the function's `**kwargs` would take one of Celery's options for the start time."""
    for name, kind, option in (("countdown", (int, float), "delay"), ("eta", datetime, "at")):
        if isinstance(keywords.get(name), kind) and name not in parameters:
            raise UsageError(
                f"task {task!r}: {name}= would be passed to the function, and the job would run at once. Nothing was "
                f"enqueued. To delay it, write .options({option}=…).enqueue(…). If {name} is an argument, give the "
                "function a parameter of that name."
            )


def check_start(
    job: NewJob, now: Callable[[], int], task_expires_us: int | None = None, task_deadline_us: int | None = None
) -> None:
    """Raise UsageError if the job would reach its `expires` or `deadline` before it is due."""
    expires_us = job.options.expires_us or task_expires_us
    deadline_us = job.options.deadline_us or task_deadline_us
    if expires_us or deadline_us:
        wait_us = job.delay_us if job.run_at is None else job.run_at - now()
        if job.on_conflict == "debounce":
            wait_us = max(wait_us, job.debounce_us)
        if problem := describe_early_end(wait_us, expires_us, deadline_us):
            raise UsageError(f"task {job.task!r}: {problem} Nothing was enqueued.")


def describe_early_end(wait_us: int, expires_us: int | None, deadline_us: int | None) -> str:
    """Explain why a job that waits this long would never run, or return ""."""
    for option, limit_us in (("expires", expires_us), ("deadline", deadline_us)):
        if limit_us and limit_us <= wait_us:
            return (
                f"a job that is due in {format_us(wait_us)} would never run, because {option}='{format_us(limit_us)}' "
                f"counts from the enqueue. Include the wait, as in {option}='{format_us(wait_us + limit_us)}'."
            )
    return ""


def _describe_constant_key(option: str, field: str) -> str:
    return (
        f"the text of {option}= is a constant, so all of these jobs would share one key. To build it from an argument, "
        f"write {option}='{{{field}}}'. If you do mean one key, choose a text such as 'everything'."
    )


def _is_constant(key: str) -> bool:
    return "{" not in key.replace("{{", "")


def _names_in_braces(key: str) -> list[str]:
    return re.findall(r"\{(\w+)[\w.:]*\}", key) if "{" in key else []


def _names_in_declared_key(key: str) -> list[str]:
    """Return the words that may be meant as a field, as in "order_id", "order.id" and "order:$order_id"."""
    last_word = "".join(re.findall(r"[\w.-]+", key)[-1:])
    return [*_names_in_braces(key), *last_word.split(".")]


def _list_as_queue(queue: str) -> str:
    """Describe the mistake if a queue's name is written like a list, or return ""."""
    if "," in queue or queue.startswith(("['", '["')) or (queue.startswith("[") and queue.endswith("]")):
        return f"{shown(queue)} would name one queue, not a list. Give one name, such as 'mail'."
    return ""
