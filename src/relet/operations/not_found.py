"""The error for an unknown name, with the same wording in Python, on the command line and over HTTP."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, TypeVar

from relet.errors import NotFound
from relet.formats.suggest import nearest

if TYPE_CHECKING:
    from relet.store.port.store import Store

T = TypeVar("T")


def look_up(store: Store, read: Callable[[], T]) -> T:
    """Call `read`. If it raises NotFound, let an out-of-date cluster node catch up, and call it again.

    Raises StoreUnavailable if the node cannot catch up.
    """
    try:
        return read()
    except NotFound:
        if not store.insights.catch_up():
            raise
    return read()


class Missing(NotFound):
    """Raised when no queue, limit or other object has the given name. `suggestion` is the closest known name, if any."""

    def __init__(self, noun: str, name: str, known: Iterable[str] = (), *, why: str = "") -> None:
        """Build a message such as "There is no queue 'mial'", and suggest the most similar name in `known`.

        `why` is extra text to put after the name, such as "in the store".
        """
        self.noun = noun
        self.suggestion = _suggest(name, list(known))
        advice = f"Did you mean {self.suggestion!r}?" if self.suggestion else f"List the {noun}s to check the name."
        super().__init__(f"There is no {noun} {name!r}{why and f' {why}'}. Nothing was changed. {advice}")


class UnregisteredRoutine(NotFound):
    """Raised for a routine (a scheduled task) that the app declares in code, but that is not in the store yet."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"The store has no routine {name!r} yet, although your code declares it. "
            "Workers register routines when they start, so start or restart one with this code."
        )


def _suggest(name: str, known: list[str]) -> str | None:
    """Return the only known name that ends in `name` ("shop.charge" for "charge"), or else the closest spelling."""
    suffix_matches = [candidate for candidate in known if name and candidate.endswith((f":{name}", f".{name}"))]
    return suffix_matches[0] if len(suffix_matches) == 1 else nearest(name, known)
