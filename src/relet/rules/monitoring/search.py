"""Parse and format the job search syntax, such as `queue:email -customer:acme timeout`. This module does no I/O.

A search is a list of clauses, all of which must hold. A clause is a list of terms, one of which must hold.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from relet.formats.ids import SHOWN_DIGITS, ShortId
from relet.formats.moment import parse_time
from relet.rules.limits.customer import ARGS

VALUE_FIELDS = (
    "state",
    "queue",
    "task",
    "customer",
    "tenant",
    "worker",
    "error",
    "cause",
    "id",
    "unique",
    "tag",
    "batch",
    "tree",
)
"""The search fields that may appear several times or be negated, as in `queue:a queue:b` or `-queue:a`."""
TIME_FIELDS = ("since", "until", "ended_since", "ended_until", "failed_since")
DURATION_FIELDS = ("slower", "waited", "stuck")
FLAG_FIELDS = ("resolved", "failed", "pending", "retrying", "internal")
FIELDS = (*VALUE_FIELDS, *TIME_FIELDS, *DURATION_FIELDS, *FLAG_FIELDS)
_FIELDS_WITH_EQUALS = tuple(field for field in FIELDS if field not in ("unique", "tag", "batch", "tree", "retrying"))
"""The fields that may also be written as `queue=mail`. By contrast, `tag=v1` searches for an argument."""

TOKEN = re.compile(
    rf"(?P<minus>-(?=[^\s-]))?(?:(?P<field>[\w.]+(?=:)|{'|'.join(_FIELDS_WITH_EQUALS)}|args\.[\w.]+)[:=])?"
    r'(?:"(?P<quoted>(?:[^"]|"")*)"|(?P<bare>\S+))'
)
_OPERATORS = ("AND", "OR", "NOT")
_MAX_TIME_WORDS = 6
_ANY_TIME = 10**15
"""A dummy value for "now", used when a text is parsed only to check whether it is a valid time."""


class Term(NamedTuple):
    """One condition of a search. `field` is one of `FIELDS`, or `args.PATH`, or empty for free text."""

    field: str
    value: str
    excluded: bool = False
    literal: bool = False
    """Whether the user put this free text in quotes. Quoted text is never treated as a job id or an argument filter."""

    @property
    def job_id(self) -> ShortId | None:
        """This search term as a full or abbreviated job id, or None if it is not one.

        A term without the prefix `id:` counts as an id only if it is unlikely to be an ordinary word or number.
        """
        short = ShortId.parse(self.value) if self.field in ("", "id") and not self.literal else None
        if short is None or self.field or not (short.may_be_start and short.may_be_end):
            return short
        return short if len(short.digits) >= (SHOWN_DIGITS if short.digits.isdecimal() else 8) else None

    @property
    def argument(self) -> str | None:
        """The job argument that this term searches for, such as "order.id=7", or None if the term names no argument."""
        if self.field.startswith(ARGS):
            return f"{self.field.removeprefix(ARGS)}={self.value}"
        return self.value if not (self.field or self.literal) and re.fullmatch(r"[\w.]+=.+", self.value) else None

    def __str__(self) -> str:
        """Return the term as a user would type it."""
        value = _in_quotes(self.value) if self.literal or _is_list(self.field, self.value) else quoted(self.value)
        return f"{'-' if self.excluded else ''}{self.field and self.field + ':'}{value}"


Clause = tuple[Term, ...]


def parse_search(line: str) -> tuple[Clause, ...]:
    """Parse a job search into clauses. Any text is accepted.

    Two terms are alternatives if `OR` joins them, or if they filter the same field, as in `queue:a queue:b`.
    """
    written: list[list[Term]] = []
    for term, is_alternative in _terms(list(TOKEN.finditer(line))):
        if is_alternative and written:
            written[-1].append(term)
        else:
            written.append([term])
    merged: dict[str | int, list[Term]] = {}
    for position, clause in enumerate(written):
        merged.setdefault(common_field(clause) or position, []).extend(clause)
    return tuple(tuple(dict.fromkeys(clause)) for clause in merged.values())


def format_search(clauses: Iterable[Clause]) -> str:
    """Format parsed search clauses as the text that a user would type. This is the inverse of `parse_search`."""
    return " ".join((" " if common_field(clause) else " OR ").join(map(str, clause)) for clause in clauses)


def parse_view(line: str) -> tuple[Clause, ...]:
    """Parse a saved search (a "view") like `parse_search`, but read free text such as `card declined` as one phrase.

    That does not apply if the query contains `AND` or `OR`. Phrases are the stored form of a view, which would
    match more jobs if its words were read separately.
    """
    tokens = list(TOKEN.finditer(line))
    filters: list[str] = []
    words: list[str] = []
    while tokens:
        token = tokens.pop(0)
        if token[0] in ("AND", "OR"):
            return parse_search(line)
        field = token["field"] or ""
        if not (is_field(field) and line[token.end("field")] == ":"):
            words.append(token[0] if token["bare"] else _term(token, excluded=False).value)
        elif token["bare"] and field in (*TIME_FIELDS, *DURATION_FIELDS):
            filters.append(str(Term(field, _take_time(token["bare"], tokens), bool(token["minus"]))))
        else:
            filters.append(token[0])
    return parse_search(" ".join([*filters, _in_quotes(" ".join(words))]) if len(words) > 1 else line)


def format_view(clauses: tuple[Clause, ...]) -> str:
    """Format parsed search clauses as the query of a saved search. This is the inverse of `parse_view`."""
    plain = format_search(clauses)
    return plain if parse_view(plain) == clauses else " AND ".join(format_search([clause]) for clause in clauses)


def common_field(clause: Sequence[Term]) -> str:
    """Return the field that a clause such as `queue:a OR queue:b` filters by, or "" for any other kind of clause."""
    field = clause[0].field
    return field if all(term.field == field and not term.excluded for term in clause) else ""


def is_field(name: str) -> bool:
    """Return whether a search can filter by this name."""
    return name in FIELDS or (name.startswith(ARGS) and name != ARGS)


def quoted(value: str) -> str:
    """Quote a value for a search, if it needs quoting."""
    return value if value.split() == [value] and not value.startswith('"') else _in_quotes(value)


def _in_quotes(value: str) -> str:
    return '"' + value.replace('"', '""') + '"'


def _is_list(field: str, value: str) -> bool:
    return field in ("state", "queue", "cause", "id") and "," in value and all(value.split(","))


def _terms(tokens: list[re.Match[str]]) -> Iterator[tuple[Term, bool]]:
    """Consume the tokens of a search, and yield (term, whether OR joins it to the previous term)."""
    operators: set[str] = set()
    while tokens:
        token = tokens.pop(0)
        if token[0] in _OPERATORS and tokens:
            operators.add(token[0])
            continue
        term = _term(token, excluded=bool(token["minus"]) or "NOT" in operators)
        if token["bare"] and term.field in (*TIME_FIELDS, *DURATION_FIELDS):
            term = term._replace(value=_take_time(term.value, tokens))
        values = term.value.split(",") if token["bare"] and _is_list(term.field, term.value) else [term.value]
        for position, value in enumerate(filter(None, values)):
            yield term._replace(value=value), not term.excluded if position else "OR" in operators
        operators.clear()


def _term(token: re.Match[str], *, excluded: bool) -> Term:
    field = token["field"] or ""
    value = token["bare"] or token["quoted"].replace('""', '"')
    if is_field(field):
        return Term(field, value, excluded)
    text = f"{field}:{value}" if field else value
    return Term("", text, excluded, literal=not token["bare"] or text in _OPERATORS or text.startswith('"'))


def _take_time(start: str, tokens: list[re.Match[str]]) -> str:
    """Return a time in a search that may span several words, as in `since:2030-12-31 18:00`.

    `start` is its first word. The further words are removed from `tokens`.
    """
    for count in range(min(_MAX_TIME_WORDS, len(tokens)), 0, -1):
        text = " ".join([start, *(token[0] for token in tokens[:count])])
        # Remove a time zone abbreviation such as CET first.
        # Interpreting it would need the user's time zone, which this function does not know.
        if parse_time(re.sub(r"(?<=:\d\d) (?!NOT)[A-Z]{2,4}T$", "", text), _ANY_TIME, future=False) is not None:
            del tokens[:count]
            return text
    return start
