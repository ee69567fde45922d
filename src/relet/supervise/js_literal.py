"""Parse a JavaScript file that exports a plain literal, such as a PM2 ecosystem file.

Anything that would have to be executed is rejected with its line number.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

_EXPORT = re.compile(r"module\.exports\s*=|export\s+default\b")
_STRICT = re.compile(r"""(['"])use strict\1;?""")
_TOKEN = re.compile(
    r"""
    (?P<space> \s+ | //[^\n]* | /\*.*?\*/ )
    | (?P<text> '(?:[^'\\\n]|\\.)*' | "(?:[^"\\\n]|\\.)*" | `(?:[^`\\$]|\\.|\$(?!\{))*` )
    | (?P<number> -?(?:0x[0-9a-fA-F]+ | (?:\d[\d_]*\.?\d*|\.\d+)(?:[eE][+-]?\d+)?) )
    | (?P<name> [A-Za-z_$][\w$]* )
    | (?P<mark> [][{}:,;] )
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(r"\\(?:u\{([0-9a-fA-F]+)\}|u([0-9a-fA-F]{4})|x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f", "v": "\v", "0": "\0", "\n": ""}
_KEYWORDS = {"true": True, "false": False, "null": None, "undefined": None}
_END = ("mark", "")

Token = tuple[str, str]


class NotData(ValueError):
    """The JavaScript file contains code, so its exported value cannot be determined without running it."""

    def __init__(self, line: int, text: str) -> None:
        super().__init__(f"line {line} is code, not plain data: {text.strip()[:60]}")


def read(source: str) -> Any:
    """Return the value after `module.exports =` or `export default`, or else the value of the whole text.

    Raises NotData if that is not a plain literal.
    """
    return _Parser(source, _value_offset(source)).whole()


def _value_offset(source: str) -> int:
    """Return the position just after `module.exports =` or `export default`, where the exported value begins.

    Returns 0 if the source starts with neither. Leading comments and "use strict" are skipped.
    """
    at = 0
    while (match := _TOKEN.match(source, at)) and (match["space"] or _STRICT.match(source, at)):
        at = match.end() + (source[match.end() : match.end() + 1] == ";" and not match["space"])
    export = _EXPORT.match(source, at)
    return export.end() if export else 0


class _Parser:
    """A recursive-descent parser for JavaScript literals, with one token of lookahead."""

    def __init__(self, source: str, begin: int) -> None:
        self._source = source
        self._at = begin
        self._tokens = self._tokenize(begin)
        self._next = next(self._tokens)

    def whole(self) -> Any:
        value = self._value()
        self._take_if(";")
        if self._next != _END:
            raise self._not_data_error()
        return value

    def _tokenize(self, position: int) -> Iterator[Token]:
        while position < len(self._source):
            match = _TOKEN.match(self._source, position)
            self._at = position
            if match is None:
                raise self._not_data_error()
            position = match.end()
            if match.lastgroup and match.lastgroup != "space":
                yield match.lastgroup, match[0]
        self._at = position
        yield _END

    def _not_data_error(self) -> NotData:
        line = self._source.count("\n", 0, self._at) + 1
        return NotData(line, self._source.split("\n")[line - 1].strip() or "the file ends too early")

    def _take(self) -> Token:
        token = self._next
        self._next = next(self._tokens, _END)
        return token

    def _take_if(self, mark: str) -> bool:
        taken = self._next == ("mark", mark)
        if taken:
            self._take()
        return taken

    def _value(self) -> Any:
        if self._take_if("{"):
            return dict(self._entries())
        if self._take_if("["):
            return list(self._items())
        kind, text = self._next
        if kind == "mark" or (kind == "name" and text not in _KEYWORDS):
            raise self._not_data_error()
        return _KEYWORDS[self._take()[1]] if kind == "name" else self._take_literal()

    def _take_literal(self) -> str | int | float:
        kind, text = self._next
        try:
            value = _text(text) if kind == "text" else _number(text)
        except (ValueError, OverflowError):  # An escape beyond Unicode, or a number with thousands of digits.
            raise self._not_data_error() from None
        self._take()
        return value

    def _items(self) -> Iterator[Any]:
        while not self._take_if("]"):
            yield self._value()
            self._expect_separator("]")

    def _entries(self) -> Iterator[tuple[str, Any]]:
        while not self._take_if("}"):
            kind, _ = self._next
            if kind == "mark":
                raise self._not_data_error()
            key = self._take()[1] if kind == "name" else str(self._take_literal())
            if not self._take_if(":"):
                raise self._not_data_error()
            yield key, self._value()
            self._expect_separator("}")

    def _expect_separator(self, end: str) -> None:
        """Consume a comma, or check that the closing bracket `end` comes next."""
        if not self._take_if(",") and self._next != ("mark", end):
            raise self._not_data_error()


def _text(literal: str) -> str:
    text = _ESCAPE.sub(_unescaped, literal[1:-1])
    # This combines surrogate pairs into single characters.
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def _unescaped(match: re.Match[str]) -> str:
    code = match[1] or match[2] or match[3]
    return chr(int(code, 16)) if code else _ESCAPED.get(match[4], match[4])


def _number(literal: str) -> int | float:
    if "x" in literal:
        return int(literal, 16)
    plain = literal.replace("_", "")
    return int(plain) if plain.lstrip("-").isdecimal() else float(plain)
