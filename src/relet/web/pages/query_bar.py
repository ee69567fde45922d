"""Parse and format the job search syntax, such as `queue:email state:dead args.user.id:42` followed by free text."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from relet.job.state import State
from relet.job.suggest import nearest
from relet.operations.matching import TIME_FILTERS, JobQuery
from relet.records.output import compact
from relet.web.filters import quoted, with_time_zone

FIELDS = (*(name for name in JobQuery.__struct_fields__ if name not in ("args", "text", "causes")), "cause")
"""The field names that can precede a colon. They match the API's filter parameters."""

ARGS = "args."
"""The prefix of a filter on an argument, which is followed by the argument's path, as in `args.user.id:42`."""

_STATE_SYNONYMS = {
    **dict.fromkeys(("failed", "failure", "error", "discarded"), "dead"),
    **dict.fromkeys(("queued", "pending", "available", "enqueued"), "ready"),
    **dict.fromkeys(("done", "completed", "success", "finished"), "succeeded"),
    **dict.fromkeys(("active", "started", "executing"), "running"),
    **dict.fromkeys(("retrying", "delayed"), "scheduled"),
}
"""State names of other job systems, mapped to Relet's states."""
_FLAGS = ("resolved", "failed", "pending", "internal")
_SPACE_AFTER_COLON = re.compile(rf"(?<!\S)({'|'.join(FIELDS)}|args\.[\w.]+):\s+(?=\S)")
_TERM = re.compile(r'([\w.]+):(?:"((?:[^"]|"")*)"|(\S+))|"((?:[^"]|"")*)"|(\S+)')


@dataclass(frozen=True, slots=True)
class PageQuery:
    """A parsed job search from the search bar."""

    fields: Mapping[str, str] = field(default_factory=dict[str, str])
    text: str = ""
    """Free text to search for in arguments and errors."""
    args: Mapping[str, str] = field(default_factory=dict[str, str])
    """The required argument values, by dotted path."""

    @classmethod
    def parse(cls, line: str) -> PageQuery:
        """Parse a search string. The last value of a repeated field wins, and an unknown field is treated as text."""
        fields: dict[str, str] = {}
        args: dict[str, str] = {}
        text: list[str] = []
        for name, quoted_value, bare, phrase, word in _TERM.findall(line):
            value = quoted_value.replace('""', '"') or bare
            if name in FIELDS:
                fields[name] = value
            elif name.startswith(ARGS) and name != ARGS:
                args[name.removeprefix(ARGS)] = value
            else:
                text.append(f"{name}:{value}" if name else phrase.replace('""', '"') or word)
        return cls(fields, " ".join(text), args)

    @classmethod
    def of(cls, params: Mapping[str, Any]) -> PageQuery:
        """Build a query from an operation's filter parameters, for display."""
        fields = {name: compact(params[name]) for name in FIELDS if name in params and name != "internal"}
        causes = {"cause": ",".join(params["causes"])} if "causes" in params else {}
        return cls(
            fields | causes,
            params.get("text", ""),
            dict(condition.partition("=")[::2] for condition in params.get("args", ())),
        )

    def conditions(self, zone: str) -> dict[str, Any]:
        """Return the query as filter parameters for an operation. Times without an offset are interpreted in `zone`."""
        params: dict[str, Any] = {
            name: with_time_zone(text, zone) if name in TIME_FILTERS else text for name, text in self.fields.items()
        }
        if "cause" in params:
            params["causes"] = params.pop("cause").split(",")
        if self.args:
            params["args"] = [f"{path}={value}" for path, value in self.args.items()]
        return params | ({"text": self.text} if self.text else {})

    def with_field(self, name: str, value: str | None) -> PageQuery:
        """Return a copy with one field set, or with that field removed if `value` is None."""
        fields = {other: text for other, text in self.fields.items() if other != name}
        return PageQuery(fields if value is None else {**fields, name: value}, self.text, self.args)

    def __str__(self) -> str:
        """Return the query as a user would type it."""
        named = {**self.fields, **{ARGS + path: value for path, value in self.args.items()}}
        terms = [f"{name}:{quoted(value)}" for name, value in named.items()]
        is_plain = PageQuery.parse(self.text) == PageQuery(text=self.text) and self.text == self.text.strip()
        text = self.text if is_plain else '"' + self.text.replace('"', '""') + '"'
        return " ".join([*terms, text] if text else terms)


def hints(line: str, names: Mapping[str, Collection[str]]) -> Iterator[tuple[str, str]]:
    """Yield (message, corrected query) for each likely mistake in a search. The correction is empty if there is none.

    `names` maps each search field to its known values, such as the queue names, to detect typos. Pass it only if the
    search found nothing.
    """
    if names and (without_gaps := _SPACE_AFTER_COLON.sub(r"\1:", line)) != line:
        yield "No space may follow the colon of a field.", without_gaps
        return
    for part in _TERM.finditer(line):
        name = part[1]
        value = part[2] or part[3] or ""
        if name and (mistake := _find_mistake(name, value, names)):
            yield mistake[0], mistake[1] and f"{line[: part.start()]}{mistake[1]}{line[part.end() :]}"
    if len(text := PageQuery.parse(line).text) == 1:
        yield f"“{text}” is too short to search for. Type two characters or more.", ""


def _find_mistake(name: str, value: str, names: Mapping[str, Collection[str]]) -> tuple[str, str] | None:
    if name == "state" and value not in (states := [state.value for state in State]):
        suggestion = _STATE_SYNONYMS.get(value.lower()) or nearest(value, states)
        return (
            f"There is no state “{value}”. The states are {', '.join(states)}.",
            f"state:{suggestion}" if suggestion else "",
        )
    if name in names and value not in names[name]:
        suggestion = next((known for known in names[name] if known.endswith(f".{value}")), None) or nearest(
            value, names[name]
        )
        return (f"No {name} “{value}” is known.", f"{name}:{quoted(suggestion)}") if suggestion else None
    if name in _FLAGS and value.lower() not in ("true", "false", "1", "0"):
        return f"“{name}” must be true or false.", f"{name}:{'false' if value.lower() == 'no' else 'true'}"
    if names and (name in ("customer", "tenant") or name.startswith(ARGS)) and len(value) > 1:
        return f"“{name}” must match exactly, and needs quotes if it has spaces. Plain text ignores case.", value
    if name in FIELDS or name.startswith(ARGS) or name[0].isdigit() or value.startswith("//"):
        return None
    suggestion = "state" if name == "status" else nearest(name, FIELDS, 1) or ARGS + name.removeprefix("arg.")
    value = value.lower() if suggestion == "state" else value
    return f"There is no field “{name}”, so this was searched for as text.", f"{suggestion}:{quoted(value)}"
