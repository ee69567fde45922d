"""Describe an error with its secrets hidden, for use in logs, traces and error trackers.

The original exception cannot be passed to these, because its message and local variables may contain secrets. It may
not even exist in this process, because a job can fail in a child process or a remote worker.

`RedactedError` therefore works from the error text and traceback that are stored with every failed attempt. For
libraries that need an exception object, it builds a substitute from that text.
"""

from __future__ import annotations

import builtins
import re
import sys
from functools import lru_cache
from itertools import pairwise
from types import TracebackType
from typing import NamedTuple, cast

from relet.formats.redact import redact
from relet.formats.textsafe import CAUSE_HEADER, CONTEXT_HEADER, TRACEBACK_HEADER, describe, stack_of
from relet.introspection.frames import empty_frame

_CHAIN_SEPARATOR = re.compile(f"\n({re.escape(CAUSE_HEADER)}|{re.escape(CONTEXT_HEADER)})\n")
_FRAME = re.compile(
    r'^(?P<indent>(?:  \| )?)  File "(?P<file>.*)", line (?P<line>\d{1,9}), in (?P<function>.*)\n'
    r"(?P<source>(?:(?P=indent)(?:    |  \[Previous line repeated).*\n)*)",
    re.MULTILINE,
)
"""Matches one traceback frame with its source lines. Frames of an exception group's members are indented with a bar."""
_HEADLINE = re.compile(r"(?P<name>[^\W\d][\w.<>]{0,200})(?:: (?P<message>.*))?", re.DOTALL)
_UNKNOWN_CLASS = "Error"
_NEED_MORE_THAN_A_MESSAGE = (BaseExceptionGroup, SyntaxError, UnicodeError)


class Frame(NamedTuple):
    """The location of one call in a traceback."""

    file: str
    line: int
    function: str


class RedactedError:
    """The description and the traceback of an error, with secrets hidden. Nothing is redacted until it is read."""

    def __init__(self, description: str, stack: str) -> None:
        """Wrap an error's description (such as "KeyError: 'CHF'") and the text of its traceback.

        `stack` may be empty, or may come from a worker in another programming language.
        """
        self._description = description
        self._stack = stack

    @classmethod
    def of(cls, error: BaseException) -> RedactedError:
        """Describe a live exception, without keeping a reference to it."""
        return cls(describe(error), stack_of(error))

    @property
    def message(self) -> str:
        """The error's message, without the name of its class."""
        return _split_headline(redact(self._description))[1]

    @property
    def traceback(self) -> str:
        """The whole traceback, with the errors that led to this one."""
        return redact_traceback(self._stack).rstrip("\n")

    @property
    def frames(self) -> tuple[Frame, ...]:
        """The frames of the traceback in their printed order. The last one is normally where the error was raised."""
        return tuple(map(_frame_of, _FRAME.finditer(self._stack)))

    def exception(self) -> BaseException:
        """Build an exception with the original's class name, frames and causes, a redacted message, and no
        variables.
        """
        if TRACEBACK_HEADER not in self._stack:
            error = _exception_from(self._description)
            if self._stack:
                error.add_note(self.traceback)
            return error
        parts = _CHAIN_SEPARATOR.split(self._stack)
        chain = [_exception_from(part) for part in parts[::2]]
        for (earlier, later), header in zip(pairwise(chain), parts[1::2], strict=True):
            if header == CAUSE_HEADER:
                later.__cause__ = earlier
            else:
                later.__context__ = earlier
        return chain[-1]


def print_redacted(error: BaseException) -> None:
    """Write the redacted traceback of an error to stderr."""
    sys.stderr.write(f"{RedactedError.of(error).traceback}\n")


def redact_traceback(stack: str) -> str:
    """Hide the secrets in the text of a traceback.

    Each error message is redacted as a whole, because a secret such as a private key can span several lines. Source
    code is redacted line by line. Otherwise a line such as `secrets = {` would hide the rest of the traceback, because
    the closing bracket never follows.
    """
    parts: list[str] = []
    done = 0
    for frame in _FRAME.finditer(stack):
        parts.append(redact(stack[done : frame.start()]))
        parts.extend(f"{redact(line)}\n" for line in frame[0].split("\n")[:-1])
        done = frame.end()
    parts.append(redact(stack[done:]))
    return "".join(parts)


def _frame_of(match: re.Match[str]) -> Frame:
    return Frame(match["file"], int(match["line"]), match["function"])


def _exportable_frame(match: re.Match[str]) -> Frame:
    """Build a `Frame` from a regex match in a traceback, without exposing a secret in its source line.

    If the line contains a secret, the file name is changed from `app.py` to `<app.py>`, for example. Otherwise Python
    would read the line from that file again when it prints the traceback.
    """
    frame = _frame_of(match)
    return frame if redact(match["source"]) == match["source"] else frame._replace(file=f"<{frame.file}>")


def _exception_from(text: str) -> BaseException:
    """Build one exception from its part of a traceback: the header, the frames, and then the class and the message."""
    frames: list[Frame] = []
    position = len(TRACEBACK_HEADER) if text.startswith(TRACEBACK_HEADER) else 0
    while match := _FRAME.match(text, position):
        frames.append(_exportable_frame(match))
        position = match.end()
    name, message = _split_headline(redact_traceback(text[position:]).rstrip("\n"))
    traceback: TracebackType | None = None
    for frame in reversed(frames):
        traceback = TracebackType(traceback, empty_frame(frame.file, frame.function, frame.line), 0, frame.line)
    return _class_named(name)(message).with_traceback(traceback)


def _split_headline(text: str) -> tuple[str, str]:
    """Split "KeyError: 'CHF'" into the class name and the message."""
    match = _HEADLINE.fullmatch(text)
    return (match["name"], match["message"] or "") if match else (_UNKNOWN_CLASS, text)


@lru_cache(maxsize=256)
def _class_named(dotted_name: str) -> type[BaseException]:
    """Return a substitute exception class named `dotted_name`. For a built-in exception, it subclasses the real one.

    The application's own classes are never used, because they may need attributes that only their constructors set.
    """
    base = getattr(builtins, dotted_name, None)
    if not isinstance(base, type) or not issubclass(base, BaseException) or issubclass(base, _NEED_MORE_THAN_A_MESSAGE):
        base = Exception
    module, _, name = dotted_name.rpartition(".")
    # KeyError's own __str__ would put the message into quotes a second time.
    attributes = {"__module__": module or "builtins", "__str__": BaseException.__str__}
    return cast("type[BaseException]", type(name or _UNKNOWN_CLASS, (base,), attributes))
