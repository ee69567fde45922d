"""The values that a user may plausibly give for each declared type, and what must become of them."""

import math
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from relet import Breaker, Limit, Retry
from relet.formats.option_values import declared_types
from tests.support.sqlite import BEGINNING

SOON = BEGINNING // 1_000_000 + 600
"""A Unix time."""


class Case(NamedTuple):
    """A value, which may be refused unless the value that it `means` is accepted. A mistake must be `refused`."""

    value: Any
    means: Any = ...
    refused: bool = False


def member(text: str) -> Any:
    """Return a member of a string enum, which is formatted as its name."""
    return Enum("Choice", {"MEMBER": text}, type=str)["MEMBER"]


def words(text: str) -> list[Case]:
    return [Case(member(text), text), Case([text]), Case(True)]


BY_TYPE: dict[str, list[Case]] = {
    "bool": [Case(1, True), Case(0, False), Case("false", False), Case("True", True), Case("never", refused=True)],
    "int": [Case(2.0, 2), Case(1.0, 1), Case("2"), Case(1.5), Case(True), Case(math.inf)],
    "float": [Case(0.5), Case("50%"), Case(50)],
    "Duration": [Case(timedelta(minutes=2), "2m"), Case("120", "2m"), Case(SOON, refused=True), Case(True)],
    "datetime": [Case(SOON, datetime.fromtimestamp(SOON, UTC)), Case(SOON * 1_000)],
    "tzinfo": [Case(ZoneInfo("Asia/Kolkata"), "Asia/Kolkata"), Case(UTC, "UTC")],
    "tuple[type[BaseException], ...]": [
        *(Case(value, (KeyError, OSError)) for value in ([KeyError, OSError], KeyError | OSError)),
        *(Case(value, (KeyError,)) for value in (KeyError, {KeyError})),
        *(Case(value, refused=True) for value in ("KeyError", KeyError(), callable)),
    ],
    "Retry": [
        *(Case(value, Retry(outage=10, retry_after=True)) for value in (True, None)),
        Case(2.0, 2),
        Case(False),
        *map(Case, ("2", "0", "false", 0.0)),
        *(Case(value, refused=True) for value in ([], [1, 5], {"max": 2}, KeyError, Retry)),
    ],
    "Backoff": [*words("fixed"), Case(2), Case([1, "5s"]), Case([1, 5, 30])],
    "Breaker": [Case(Breaker()), Case(True), Case(Breaker)],
    "Priority": [*words("high"), Case(2.0, 2), Case("2", 2)],
    "Catchup": [*words("skip"), Case(2.0, 2)],
    "Version": [Case(1), Case(1.0), Case("1")],
    "Executor": words("thread"),
    "Handler": [Case(value, refused=True) for value in (print, True, [print])],
    "OnConflict": words("replace"),
    "OnDepFailure": words("run"),
    "OrderOnDead": words("continue"),
    "Overlap": words("queue"),
    "State": words("dead"),
    "CustomerId": [*words("{n}"), Case(7, "7"), Case(7.0), Case(True)],
    "IdempotencyKey": [Case(7), Case(7.0), Case("order:{n}", refused=True)],
    "Literal['jobs', 'calls']": words("calls"),
    "Literal[False]": [Case(False), Case(0)],
    "Mapping[str, Scalar]": [Case({member("gpu"): member("a100")}, {"gpu": "a100"}), Case(["gpu"]), Case({})],
    "Mapping[str, str]": [Case({member("a"): member("b")}, {"a": "b"}), Case({"a": 1}), Case(["a"])],
    "Mapping[str, object]": [Case({"n": 1}), Case([])],
    "Sequence[Limit]": [Case({Limit("a", "9/s")}, [Limit("a", "9/s")]), Case(Limit("a", "9/s")), Case(["a"])],
    "Sequence[str]": [Case(set(), []), Case("n")],
    "Iterable[Parent]": [Case([]), Case(True)],
    **{name: [] for name in ("None", "object", "Parent", "AnyTask", "ApplicationDatabase", "Literal['serializable']")},
}
"""A new type needs an entry. None is tried for every option."""

KEYS = ("unique", "order", "customer", "fair_by", "per")
TEXTS = {
    **dict.fromkeys((*KEYS, "units"), "{n}"),
    "cron": "0 * * * *",
    "tz": "Asia/Kolkata",
    "rate": "9/s",
    "memory": "9G",
}
"""A valid text for each option that does not take just any word."""


def cases_of(cls: type) -> Iterator[tuple[str, Case]]:
    """Yield each option of a TypedDict or a dataclass, with each plausible value of its types."""
    for name, types in declared_types(cls).items():
        if name.startswith("_") or name == "rule":
            continue
        yield name, Case(None)
        # A moment takes a Unix time, and `retry` takes True, unlike the other type of their unions.
        for declared in types[:1] if types[0] in ("datetime", "Retry") else types:
            for case in words(TEXTS.get(name, "mail")) if declared == "str" else BY_TYPE[declared]:
                # A policy has no clock, so it cannot recognize a Unix time.
                yield name, Case(SOON) if case.value == SOON and cls in (Retry, Breaker) else case
        if name in KEYS:
            yield from ((name, Case(key, refused=True)) for key in ("n", "order:{{n}}"))
            yield from ((name, Case(key, refused=cls.__name__ != "CallOptions")) for key in ("args", "1h"))
