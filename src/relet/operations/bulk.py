"""One change made to many things: counted first, bounded in time, and each refusal told."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from typing import ClassVar, TypeVar

from relet.errors import NotFound, Refused, StoreError, UsageError
from relet.operations.operation import Input, Invocation
from relet.records.jobs import Change
from relet.records.record import Record

T = TypeVar("T")

AT_ONCE = 200
"""Things that are changed in one transaction: others that write wait for no more than that."""
MOST_TOLD = 100


class Changes(Record, frozen=True):
    """What became of many: with `dry_run`, what would."""

    known_as: ClassVar[str] = "BulkOut"

    matched: int
    """How many were found; with `more`, so far."""
    done: int
    refused: list[Change]
    """The first hundred that were not changed, and why."""
    more: bool = False
    """There was no time for all: ask again."""


def need_a_choice(given: Input, query: type[Input]) -> None:
    """Raise UsageError if neither ids, nor `all`, nor a field of the `query` says what is meant: nothing is not everything. Or if
    both ids and conditions do."""
    conditions = query.__struct_fields__
    if empty := [name for name in ("ids", *conditions) if getattr(given, name) == ""]:
        raise UsageError(
            f"{empty[0]} is empty, so nothing was done: it would mean all of them. Leave it out, or say which."
        )
    said = [name for name in (*conditions, "all") if getattr(given, name) not in (None, False, "any", [])]
    ids = getattr(given, "ids", None)
    if ids is not None and said not in ([], ["resolved"]):
        raise UsageError(
            f"Both ids and {said[0]} were given, so nothing was done. Give ids, or what they have in common."
        )
    if ids is None and not said:
        names = ", ".join(("ids", *conditions))
        raise UsageError(f"Nothing was chosen, so nothing was done. Give {names}; or all, for everything.")


def each(
    call: Invocation, found: Iterable[T], change: Callable[[T], Change], stands: Callable[[T], Change], *, dry_run: bool
) -> Changes:
    """Change one after the other. What has changed meanwhile is refused, and the others go on."""

    def some(many: Sequence[T]) -> Iterator[Change]:
        return (tried(stands(one).id, partial(change, one)) for one in many)

    return in_sets(call, found, some, stands, size=1, dry_run=dry_run)


def in_sets(
    call: Invocation,
    found: Iterable[T],
    change: Callable[[list[T]], Iterable[Change]],
    stands: Callable[[T], Change],
    *,
    size: int = AT_ONCE,
    dry_run: bool,
) -> Changes:
    """Change so many at a time; `change` tells of each what became of it, as soon as that is so. `stands` says how it is before
    that, and why it would not be changed."""
    agreed, steady = call.agreed, call.app.clock.steady
    until = None if call.patience_us is None else steady() + call.patience_us
    left = iter(found) if agreed is None else (one for one in found if stands(one).id in agreed)
    matched, refused = 0, list[Change]()
    with counting(call) as count:
        while some := list(islice(left, size)):
            if until is not None and steady() > until:
                return Changes(matched, call.trace.done or 0, refused, more=True)
            matched += len(some)
            for made in map(stands, some) if dry_run else change(some):
                count(made.done)
                if made.why and len(refused) < MOST_TOLD:
                    refused.append(made)
                if call.each is not None:
                    call.each(made)
            call.let_others_in()
    return Changes(matched, call.trace.done or 0, refused)


def tried(of: str, change: Callable[[], Change]) -> Change:
    """What became of one. A refusal is an answer."""
    try:
        return change()
    except (Refused, NotFound) as error:
        return refused(of, str(error))


@contextmanager
def counting(call: Invocation) -> Generator[Callable[[int], None]]:
    """Count what is changed, one transaction after the other. If the store goes away under it, both the audit log and the error
    say how much was changed before."""
    call.trace.done = changed = 0

    def count(more: int) -> None:
        nonlocal changed
        changed += more
        call.trace.done = changed

    try:
        yield count
    except StoreError as error:
        if not changed:
            raise
        raise type(error)(f"{changed:,} were changed, and stay so. Then this happened: {error}") from error


def done(of: str, did: str, state: str | None = None) -> Change:
    """It was changed."""
    return Change(id=of, done=True, did=did, state=state, why="")


def refused(of: str, why: str, state: str | None = None) -> Change:
    """It was not. Without a reason: nobody has tried."""
    return Change(id=of, done=False, did="", state=state, why=why)
