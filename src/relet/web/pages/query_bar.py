"""Translate between the search bar and the filters of operations, and suggest corrections for a mistyped search."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from relet.formats.moment import with_time_zone
from relet.formats.suggest import nearest
from relet.job.state import STATE_SYNONYMS, State
from relet.records.record import compact
from relet.rules.limits.customer import ARGS
from relet.rules.monitoring.search import (
    FIELDS,
    FLAG_FIELDS,
    TIME_FIELDS,
    TOKEN,
    Clause,
    Term,
    common_field,
    format_search,
    parse_search,
    quoted,
)

_SPACE_AFTER_COLON = re.compile(rf"(?<!\S)(-?(?:{'|'.join(FIELDS)}|args\.[\w.]+)):\s+(?=\S)")


@dataclass(frozen=True, slots=True)
class PageQuery:
    """A parsed job search from the search bar."""

    clauses: tuple[Clause, ...] = ()

    @classmethod
    def parse(cls, line: str) -> PageQuery:
        """Parse a search string. An unknown field is treated as text."""
        return cls(parse_search(line))

    @classmethod
    def of(cls, params: Mapping[str, Any]) -> PageQuery:
        """Convert API filter parameters, such as those of `jobs.list`, to a search that the search bar can show."""
        terms = [Term(name, compact(params[name])) for name in FIELDS if name in params and name != "internal"]
        terms += (Term("cause", cause) for cause in params.get("causes", ()))
        terms += (Term("tag", tag) for tag in params.get("tags", ()))
        terms += (
            Term(ARGS + path, value) for path, _, value in (text.partition("=") for text in params.get("args", ()))
        )
        if text := params.get("text"):
            terms.append(Term("", text, literal=not text.isalnum()))
        return cls.parse(" ".join([*map(str, terms), params.get("search", "")]))

    @property
    def fields(self) -> dict[str, str]:
        """The search fields that are restricted to exactly one value, as in `queue:mail`."""
        return {
            term.field: term.value for term, *others in self.clauses if term.field and not (others or term.excluded)
        }

    def conditions(self, zone: str) -> dict[str, Any]:
        """Convert the search to API filter parameters, such as those of `jobs.list`.

        Where possible, a term such as `queue:mail` becomes a parameter of its own, which the database can usually apply
        directly. The other terms go into the parameter `search`. A time without a UTC offset is interpreted in `zone`.
        """
        params: dict[str, Any] = {}
        rest: list[Clause] = []
        for clause in self.clauses:
            term = clause[0]
            if common_field(clause) == "cause":
                params["causes"] = [cause.value for cause in clause]
            elif len(clause) > 1 or term.excluded or term.field in ("", "id", "tag", "batch", "tree"):
                rest.append(clause)
            elif term.argument:
                params.setdefault("args", []).append(term.argument)
            else:
                params[term.field] = with_time_zone(term.value, zone) if term.field in TIME_FIELDS else term.value
        return params | ({"search": format_search(rest)} if rest else {})

    def with_field(self, name: str, value: str | None) -> PageQuery:
        """Return a copy with one field set, or with that field removed if `value` is None."""
        others = tuple(clause for clause in self.clauses if any(term.field != name for term in clause))
        return PageQuery(others if value is None else (*others, (Term(name, value),)))

    def with_state(self, state: State) -> PageQuery:
        """Return a copy that searches this state. For unfinished jobs, a range of end times becomes one of enqueue times."""
        search = self
        for name in () if state.ended else ("since", "until"):
            if time := self.fields.get(f"ended_{name}"):
                search = search.with_field(f"ended_{name}", None).with_field(name, self.fields.get(name, time))
        return search.with_field("state", state.value)

    def without_times(self) -> PageQuery:
        return PageQuery(tuple(clause for clause in self.clauses if clause[0].field not in TIME_FIELDS))

    def __str__(self) -> str:
        """Return the query as a user would type it."""
        return format_search(self.clauses)


def hints(line: str, names: Mapping[str, Collection[str]]) -> Iterator[tuple[str, str]]:
    """Yield (message, corrected search) for each likely mistake in a search.

    The corrected search is "" if none can be suggested. To detect typos, `names` maps each search field to its known
    values, such as the queue names. Pass an empty mapping unless the search found nothing.
    """
    if names and (without_gaps := _SPACE_AFTER_COLON.sub(r"\1:", line)) != line:
        yield "No space may follow the colon of a field.", without_gaps
        return
    for token in TOKEN.finditer(line):
        name = token["field"]
        value = token["quoted"] or token["bare"] or ""
        if name and "," not in value and (mistake := _find_mistake(name, value, names)):
            yield mistake[0], mistake[1] and f"{line[: token.start('field')]}{mistake[1]}{line[token.end() :]}"


def _find_mistake(name: str, value: str, names: Mapping[str, Collection[str]]) -> tuple[str, str] | None:
    if name == "state" and value.lower() == "retrying":
        return f"There is no state “{value}”. A job that waits for a retry is scheduled.", "retrying:true"
    if name == "state" and value not in (states := [state.value for state in State]):
        suggestion = STATE_SYNONYMS.get(value.lower()) or nearest(value, states)
        return (
            f"There is no state “{value}”. The states are {', '.join(states)}.",
            f"state:{suggestion}" if suggestion else "",
        )
    if name in names and value not in names[name]:
        suggestion = next((known for known in names[name] if known.endswith(f".{value}")), None) or nearest(
            value, names[name]
        )
        return (f"No {name} “{value}” is known.", f"{name}:{quoted(suggestion)}") if suggestion else None
    if name in FLAG_FIELDS and value.lower() not in ("true", "false", "1", "0"):
        return f"“{name}” must be true or false.", f"{name}:{'false' if value.lower() == 'no' else 'true'}"
    if names and (name in ("customer", "tenant") or name.startswith(ARGS)) and len(value) > 1:
        return f"“{name}” must match exactly, and needs quotes if it has spaces. Plain text ignores case.", value
    if name in FIELDS or name.startswith(ARGS) or name[0].isdigit() or value.startswith("//"):
        return None
    suggestion = "state" if name == "status" else nearest(name, FIELDS, 1) or ARGS + name.removeprefix("arg.")
    value = value.lower() if suggestion == "state" else value
    return f"There is no field “{name}”, so this was searched for as text.", f"{suggestion}:{quoted(value)}"
