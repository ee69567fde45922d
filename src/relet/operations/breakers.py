"""Operations on circuit breakers: list, open, close and reset."""

from __future__ import annotations

from collections.abc import Callable

from relet.operations.not_found import Missing
from relet.operations.operation import Input, Invocation, Name, Note, act, query
from relet.records.breakers import BreakerStatus
from relet.records.formatting import parse_future_time
from relet.records.record import Record
from relet.rules.limits.breaker import BreakerFacts
from relet.store.port.rows import BreakerRow
from relet.store.port.store import Store


class BreakerList(Record, frozen=True):
    """All circuit breakers, ordered by name."""

    breakers: list[BreakerStatus]


@query("breakers.list", "/breakers")
def ls(call: Invocation, _params: Input) -> BreakerList:
    """List circuit breakers."""
    now = call.store.now()
    return BreakerList([BreakerStatus.of(row, now) for row in call.store.insights.breakers()])


class OneBreaker(Input):
    """The name of one circuit breaker."""

    name: Name


@query("breakers.show", "/breakers/{name}")
def show(call: Invocation, params: OneBreaker) -> BreakerStatus:
    """Show one circuit breaker."""
    now = call.store.now()
    row = call.store.insights.breaker(params.name) or _declared_row(call, params.name, now)
    if row is None:
        known = (*call.app._declared_breakers, *(breaker.name for breaker in call.store.insights.breakers()))
        raise Missing("breaker", params.name, known)
    return BreakerStatus.of(row, now)


def _declared_row(call: Invocation, name: str, now: int) -> BreakerRow | None:
    """Describe a breaker that is declared in code but not stored yet. Return None if the app does not declare it."""
    declared = call.app._declared_breakers.get(name)
    return None if declared is None else BreakerRow(name, declared.rule, BreakerFacts(), "code", now, 0)


class OpenBreaker(OneBreaker):
    """The circuit breaker to open."""

    reason: Note = ""
    until: str | float | None = None
    """When the breaker should begin to allow trial runs: after this duration, or at this time.

    If null, the breaker stays open until someone closes it.
    """


@act("breakers.open", "/breakers/{name}/open")
def trip(call: Invocation, params: OpenBreaker) -> BreakerStatus:
    """Open a circuit breaker, so that it blocks its jobs and calls until it is closed."""
    probe_at = None if params.until is None else parse_future_time(params.until, call.store.now(), name="until")
    return _change_breaker(call, params, lambda: call.store.open_breaker(params.name, call.by, params.reason, probe_at))


@act("breakers.close", "/breakers/{name}/close")
def close(call: Invocation, params: OneBreaker) -> BreakerStatus:
    """Close a circuit breaker, so that its jobs and calls run again."""
    return _change_breaker(call, params, lambda: call.store.close_breaker(params.name, call.by))


@act("breakers.reset", "/breakers/{name}/reset")
def reset(call: Invocation, params: OneBreaker) -> BreakerStatus:
    """Close a circuit breaker and reset its counters."""
    return _change_breaker(call, params, lambda: call.store.close_breaker(params.name, call.by, forget=True))


def _change_breaker(call: Invocation, params: OneBreaker, change: Callable[[], object]) -> BreakerStatus:
    def store_and_change() -> object:
        """Apply the change, after saving the breaker if it exists only in code so far."""
        if call.store.insights.breaker(params.name) is None:
            call.store.declare_breakers({params.name: call.app._declared_breakers[params.name].rule}, call.by)
        return change()

    return call.change_existing(lambda: show.run(call, params), store_and_change)


def open_breakers(store: Store, now: int) -> list[BreakerStatus]:
    """Return the circuit breakers that are open or half-open."""
    return [BreakerStatus.of(row, now) for row in store.insights.breakers() if row.status.opened_at is not None]
