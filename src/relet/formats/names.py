"""Validate the names of queues, workers, tasks, labels and unique keys, with the same rule on every interface.

A name is non-empty Unicode text with a maximum size in UTF-8 bytes. It must not contain control characters, line
separators, lone surrogates or bidirectional control characters, and must not begin or end with whitespace. Everything
else is allowed, including quotes, slashes, percent signs and emoji. Names are not case-folded or normalized, so two
names are equal only if their bytes are.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Iterable, Mapping

from relet.errors import UsageError
from relet.formats.field_errors import field_error
from relet.formats.textsafe import shown

QUEUE_BYTES = 128
WORKER_BYTES = 128
LABEL_BYTES = 128
TASK_BYTES = 256
KEY_BYTES = 512
BREAKER_BYTES = 128

_BIDI_CONTROLS = frozenset("\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069")
_REFUSED_CATEGORIES = {
    "Cc": "a control character",
    "Cs": "a lone surrogate",
    "Zl": "a line separator",
    "Zp": "a line separator",
}


def queue_name(text: str) -> str:
    """Validate and return a queue name. "*" is reserved to mean all queues. Raises `UsageError`."""
    if text == "*":
        raise field_error("queue", '"*" cannot name a queue, because it means all queues.')
    return checked_name("queue name", text, QUEUE_BYTES, "queue")


def worker_name(text: str) -> str:
    """Validate and return a worker name. Raises `UsageError`."""
    return checked_name("worker name", text, WORKER_BYTES)


def task_name(text: str) -> str:
    """Validate and return a task name. Raises `UsageError`."""
    return checked_name("task name", text, TASK_BYTES, "task")


def breaker_name(text: str) -> str:
    """Validate and return the name that a user has chosen for a circuit breaker. Raises `UsageError`."""
    return checked_name("breaker name", text, BREAKER_BYTES)


def label_name(text: str) -> str:
    """Validate and return the key or the value of a label, such as a worker capability. Raises `UsageError`."""
    return checked_name("label", text, LABEL_BYTES)


def tag_text(text: str) -> str:
    """Validate and return the key or the value of a job's tag. Raises `UsageError`."""
    return checked_name("tag", text, LABEL_BYTES)


def tag_items(tags: Mapping[str, str]) -> Iterable[tuple[str, str]]:
    """Return the keys and values of the argument `tags`. Raises `UsageError` for a list or a single text."""
    if tags and not hasattr(tags, "items"):
        raise UsageError('tags must be a dictionary of names and values. Write, for example, tags={"plan": "pro"}.')
    return tags.items() if tags else ()


def unique_key(text: str) -> str:
    """Validate and return a unique key. Raises `UsageError`."""
    return checked_name("unique key", text, KEY_BYTES)


def character_problem(char: str) -> str | None:
    """Describe the character if it is not allowed in a name, or return None if it is allowed."""
    if char in _BIDI_CONTROLS:
        return "a character that changes the text direction"
    return _REFUSED_CATEGORIES.get(unicodedata.category(char))


def checked_name(kind: str, text: str, limit: int, field: str = "") -> str:
    """Validate and return a name of at most `limit` bytes. Raises `UsageError`, whose message begins with `kind`."""
    name_problem = None if _is_plain(text, limit) else _name_problem(text, limit)
    if name_problem:
        raise field_error(field, f"{shown(text)} is not valid: {name_problem}.", prefix=f"{kind} ")
    return text


def _is_plain(text: object, limit: int) -> bool:
    """Return whether the name is valid printable ASCII.

    This fast path avoids checking most names character by character.
    """
    return (
        isinstance(text, str)
        and text.isascii()
        and text.isprintable()
        and 0 < len(text) <= limit
        and text == text.strip()
    )


def _name_problem(text: object, limit: int) -> str | None:
    if not isinstance(text, str):
        return f"it is a {type(text).__name__}, not text"
    if not text:
        return "it is empty"
    if len(text) > limit or len(text.encode(errors="surrogatepass")) > limit:
        return f"it is longer than {limit} bytes of UTF-8"
    if text != text.strip():
        return "it begins or ends with whitespace"
    return next((f"it contains {flaw} (U+{ord(c):04X})" for c in text if (flaw := character_problem(c))), None)
