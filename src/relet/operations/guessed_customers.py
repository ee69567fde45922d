"""Refuse to act on a customer while some jobs look like that customer's, but have none.

A job with the argument `account_id=7` may belong to customer 7, or to an account of another customer. Including it could
delete the wrong data, and leaving it out could keep a paused customer's work running. So the application has to say.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, islice

from msgspec.structs import replace

from relet.errors import UsageError
from relet.job.job import encode_options
from relet.job.keys import as_stored
from relet.job.state import State
from relet.operations.matching import JobQuery, build_matcher, required_text, scan_jobs
from relet.operations.operation import Invocation
from relet.rules.limits.customer import ARGS, CUSTOMER, CUSTOMER_ARGUMENTS, guessed_customer, hold_names, lacks_customer
from relet.rules.monitoring.search import parse_search
from relet.store.port.rows import JobRow

_MAX_HISTORY_PAGES = 10


def refuse_guess(call: Invocation, query: JobQuery, states: Sequence[State]) -> None:
    """Raise UsageError if the query names a customer, and a job in these states has that id only in an argument."""
    searched = [term.value for clause in parse_search(query.search or "") for term in clause if term.field == CUSTOMER]
    for customer in filter(None, (query.customer, *searched)):
        _refuse_unescaped(customer)
        for row, name in _lookalikes(call, replace(query, search=None), customer, states):
            raise _refusal(row.task, name, f"the filter --arg {name}=ID (in Python, args={{{name!r}: …}})")


def refuse_guess_for_hold(call: Invocation, customer: str) -> None:
    """Raise UsageError if a pause or a throttle would miss jobs that have the customer's id only in an argument."""
    _refuse_unescaped(customer)
    holds = {hold.name for hold in call.store.insights.holds()}
    queued = _lookalikes(call, JobQuery(), customer, [state for state in State if not state.ended])
    jobs = ((row.task, name) for row, name in queued)
    for task, name in chain(jobs, _lookalike_schedules(call, customer), _undeclared_tasks(call)):
        if holds.isdisjoint((*hold_names(ARGS + name, customer), *hold_names(CUSTOMER, customer))):
            raise _refusal(task, name, _by_field(name))


def refuse_guess_for_erasure(call: Invocation, customer: str) -> None:
    """Raise UsageError if an erasure would miss a schedule or a job that has the customer's id only in an argument."""
    _refuse_unescaped(customer)
    for task, name in _lookalike_schedules(call, customer):
        raise _refusal(task, name, _by_field(name))
    for row, name in _lookalikes(call, JobQuery(), customer, list(State)):
        raise _refusal(row.task, name, _by_field(name))


def _refuse_unescaped(customer: str) -> None:
    if (stored := as_stored(customer)) != customer:
        raise UsageError(
            f"Relet stores this customer's id as {stored}, so the request would miss its jobs. Nothing was changed. "
            "Repeat it with that id."
        )


def _by_field(argument: str) -> str:
    return f"--field {ARGS}{argument} (in Python, field='{ARGS}{argument}')"


def _lookalike_argument(call: Invocation, task_name: str, args: str, options: str | None, customer: str) -> str:
    name, value = guessed_customer(args, options)
    task = call.app.tasks.get(task_name) if value == customer else None
    return name if value == customer and (task is None or task._spec.fair_by is not False) else ""


def _lookalike_schedules(call: Invocation, customer: str) -> Iterator[tuple[str, str]]:
    """Describe the task of each schedule without a customer that has this id in an argument, and name the argument."""
    for schedule in (row.definition for row in call.store.insights.schedules("schedule")):
        if name := _lookalike_argument(call, schedule.task, schedule.args, encode_options(schedule.options), customer):
            yield f"{schedule.task}, which the schedule {schedule.name} creates,", name


def _lookalikes(
    call: Invocation, query: JobQuery, customer: str, states: Sequence[State]
) -> Iterator[tuple[JobRow, str]]:
    """Yield the jobs without a customer that have this id in an argument, each with the argument's name."""
    matcher = build_matcher(lambda: call.store, replace(query, customer=None))
    wanted = replace(matcher.store_filter, mentions=required_text(JobQuery(customer=customer)))
    for state in (state for state in states if wanted.state in (None, state)):
        for page in scan_jobs(call.store, matcher._replace(store_filter=wanted), state):
            for row in page.rows:
                if name := _lookalike_argument(call, row.task, row.args, row.options, customer):
                    yield row, name


def _undeclared_tasks(call: Invocation) -> Iterator[tuple[str, str]]:
    """Yield the tasks whose future jobs seem to have a customer's id only in an argument, each with that argument.

    A task that declares no customer may still inherit one, or get it from its caller. One stored job without a
    customer shows that it does not always.
    """
    tasks = call.app.tasks
    can_inherit = any(task._spec.fair_by for task in tasks.values())
    for task in tasks.values():
        name = next((name for name in CUSTOMER_ARGUMENTS if name in task._codec.signature.parameters), None)
        if name is None or task._spec.fair_by is not None:
            continue
        pages = scan_jobs(call.store, build_matcher(lambda: call.store, JobQuery(task=task.name)), None)
        rows = [row for page in islice(pages, _MAX_HISTORY_PAGES) for row in page.rows]
        if any(lacks_customer(row.args, row.options, name) for row in rows) or not (rows or can_inherit):
            yield task.name, name


def _refusal(task: str, argument: str, selection: str) -> UsageError:
    return UsageError(
        f"Jobs of {task} have the argument {argument}, but no customer, and Relet does not guess. "
        f"Nothing was changed. Declare the task with customer='{{{argument}}}', or with customer=False if the argument "
        f"means something else. For stored jobs, and for Celery tasks, first repeat this action with {selection}."
    )
