"""Refuse to act on a customer while some jobs look like that customer's, but have none.

A job with the argument `account_id=7` may belong to customer 7, or to an account of another customer. Including it could
delete the wrong data, and leaving it out could keep a paused customer's work running. So the application has to say.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from relet.errors import UsageError
from relet.job.state import State
from relet.operations.matching import JobQuery, build_matcher, required_text, scan_jobs
from relet.operations.operation import Invocation
from relet.rules.limits.customer import ARGS, CUSTOMER, CUSTOMER_ARGUMENTS, guessed_customer
from relet.rules.monitoring.search import parse_search
from relet.runtime.clock import MS
from relet.store.port.rows import JobRow

_HISTORY_TIME_LIMIT_US = 500 * MS


def refuse_guess(call: Invocation, query: JobQuery, states: Sequence[State]) -> None:
    """Raise UsageError if the query names a customer, and a job in these states has that id only in an argument."""
    searched = [term.value for clause in parse_search(query.search or "") for term in clause if term.field == CUSTOMER]
    for customer in filter(None, (query.customer, *searched)):
        for row, name in _lookalikes(call, replace(query, search=None), customer, states):
            raise _refusal(row.task, name, f"the filter --arg {name}=ID (in Python, args={{{name!r}: …}})")


def refuse_guess_for_hold(call: Invocation, customer: str) -> None:
    """Raise UsageError if a pause or a throttle would miss jobs that have the customer's id only in an argument.

    A hold also applies to future jobs. So the recent history of the tasks that declare no customer is searched too.
    """
    undeclared = {
        name
        for name, task in call.app.tasks.items()
        if task._spec.fair_by is None and not task._codec.signature.parameters.keys().isdisjoint(CUSTOMER_ARGUMENTS)
    }
    holds = call.store.insights.holds()
    states = [state for state in State if not state.ended or (undeclared and state is State.SUCCEEDED)]
    for row, name in _lookalikes(call, JobQuery(), customer, states, history_limit_us=_HISTORY_TIME_LIMIT_US):
        is_held = any(hold.covers(row.args, row.options) for hold in holds)
        if not is_held and (row.task in undeclared or not row.state.ended):
            raise _refusal(row.task, name, f"--field {ARGS}{name} (in Python, field='{ARGS}{name}')")


def _lookalikes(
    call: Invocation, query: JobQuery, customer: str, states: Sequence[State], history_limit_us: int | None = None
) -> Iterator[tuple[JobRow, str]]:
    """Yield the jobs without a customer that have this id in an argument, each with the argument's name."""
    matcher = build_matcher(lambda: call.store, replace(query, customer=None))
    wanted = replace(matcher.store_filter, mentions=required_text(JobQuery(customer=customer)))
    steady = call.app.clock.steady
    for state in (state for state in states if wanted.state in (None, state)):
        began = steady()
        for page in scan_jobs(call.store, matcher._replace(store_filter=wanted), state):
            for row in page.rows:
                name, value = guessed_customer(row.args, row.options)
                task = call.app.tasks.get(row.task)
                if value == customer and (task is None or task._spec.fair_by is not False):
                    yield row, name
            if state.ended and history_limit_us is not None and steady() - began > history_limit_us:
                break


def _refusal(task: str, argument: str, selection: str) -> UsageError:
    return UsageError(
        f"A job of {task} has this id in its argument {argument}, but has no customer, and Relet does not guess. "
        f"Nothing was changed. Declare the task with customer='{{{argument}}}', or with customer=False if the argument "
        f"means something else. For the jobs that are already stored, first repeat this action with {selection}."
    )
