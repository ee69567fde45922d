"""Decide whether an exception matches a list of exception types, such as the errors that a task retries.

An exception group is matched by the exceptions inside it. For `raise A from B`, A is checked first. B is checked only
if A matches none of the lists.

Retries and circuit breakers use these rules. Relet also uses them to detect that an external service is down, or that a
task has raised `Snooze` or `Reject`.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Iterator
from contextlib import suppress

from relet.errors import Halted, JobCancelled, JobFailed, StepFailed, UsageError, Verdict
from relet.formats.moment import ends_at
from relet.formats.textsafe import members_of
from relet.job.outcome import Cancel, Reject, RetryLater, Snooze
from relet.runtime.clock import DAY

ErrorTypes = tuple[type[BaseException], ...]

_CATCH_ALL = (Exception, BaseException)
"""The exception classes that match every error.

They are checked only if no specific class matches. For example, take `Retry(on=Exception, give_up_on=KeyError)` and an
error that was raised from a `KeyError`. If `Exception` were checked first, it would match, and the `KeyError` would
never be noticed.
"""
_MAX_DEPTH = 50

_DEFECTS = (NameError, AttributeError, TypeError, ImportError, SyntaxError, UsageError)
"""Exception types that indicate a bug.

KeyError and ValueError are left out, because tasks often raise them on purpose.
"""

OUTAGE_ATTEMPTS = 10
"""The default number of attempts for a job that fails because an external service is down.

It applies unless the retry policy states a number. Together these attempts span four to nine minutes.
"""

_TEMPORARY_STATUSES = frozenset({408, 421, 425, 429, 450, 452, 502, 503, 504, 529})
"""HTTP and SMTP status codes that indicate a temporary failure."""
_ERRNOS = frozenset({errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ETIMEDOUT})
_OUTAGE_CLASS_NAME = re.compile(r"Connect|Disconnect|Timeout|Unavailable|RateLimit|TooManyRequests|^gaierror$")
"""Matches the class names that client libraries commonly use for connection, timeout and rate limit errors."""
_LATE_ANSWERS = frozenset(
    {
        *("ReadTimeout", "ReadTimeoutError", "WriteTimeout"),  # requests, botocore, httpx
        "SocketTimeoutError",  # aiohttp
        "DeadlineExceeded",  # Google's clients
    }
)
"""The classes of timeouts after which a request may have had its effect. The built-in `TimeoutError` counts too."""
_LOST_ANSWERS = _LATE_ANSWERS | {
    *("ConnectionResetError", "ConnectionAbortedError", "BrokenPipeError"),
    *("IncompleteRead", "IncompleteReadError", "SMTPServerDisconnected"),  # The standard library
    *("ChunkedEncodingError", "ConnectionClosedError"),  # requests, botocore
    *("ReadError", "WriteError", "RemoteProtocolError"),  # httpx
    *("ServerDisconnectedError", "ClientPayloadError"),  # aiohttp
}
"""The classes of all errors after which a request may have had its effect."""
_NEVER_CONNECTED = frozenset(
    {
        *("URLError", "ConnectError", "ConnectTimeout", "ConnectTimeoutError", "PoolTimeout", "NewConnectionError"),
        *("ClientConnectorError", "ConnectionTimeoutError", "ConnectionTimeout"),
    }
)
"""The classes of errors that show that nothing was sent, whatever their cause is."""
_DATABASE_IS_BUSY = 5
"""SQLite's error code SQLITE_BUSY, which indicates a temporary failure.

An OperationalError with any other code is caused by the SQL statement, and not by an unavailable database.
"""
_READ_ONLY = ("25006", 1290, 1792, 1836)
_CONFLICTS = ("40001", "40P01", 1213)


def error_matches(error: BaseException, include: ErrorTypes, exclude: ErrorTypes, *, one_is_enough: bool) -> bool:
    """Return whether an error matches a type in `include` and no type in `exclude`.

    With `one_is_enough`, an exception group matches if any member does. Otherwise all of its members must match.
    """
    listed = include if isinstance(include, tuple) else (include,)  # pyright: ignore[reportUnnecessaryIsInstance]  a single class is accepted too
    matched = _match_explicitly(
        error, tuple(kind for kind in listed if kind not in _CATCH_ALL), exclude, one_is_enough, 0
    )
    return isinstance(error, include) if matched is None else matched


def leaf_errors(error: BaseException) -> Iterator[BaseException]:
    """Yield the error itself or, for an exception group, all of its members recursively.

    A `Halted` that a method of `Context` has raised stands for its cause, such as a `Snooze`.
    """
    members = members_of(error)
    if not members:
        yield error.__cause__ if isinstance(error, Halted) and error.__cause__ is not None else error
    for member in members:
        yield from leaf_errors(member)


def chain_contains(error: BaseException, wanted: BaseException) -> bool:
    """Return whether `wanted` is `error`, or is reached through its group members, `__cause__` or `__context__`."""
    pending = [error]
    seen = set[int]()
    while pending:
        current = pending.pop()
        if current is wanted:
            return True
        if id(current) not in seen:
            seen.add(id(current))
            pending += [
                each for each in (*members_of(current), current.__cause__ or current.__context__) if each is not None
            ]
    return False


def causes(error: BaseException, depth: int = 0) -> Iterator[BaseException]:
    """Yield the error, the members of an exception group, and all errors that these were raised `from`."""
    yield error
    for each in (*members_of(error), error.__cause__) if depth < _MAX_DEPTH else ():
        if each is not None:
            yield from causes(each, depth + 1)


def is_final_flow_error(error: BaseException) -> bool:
    """Return whether retrying a flow (a durable workflow) is pointless after it raised this error.

    That is the case when one of its steps or child jobs has failed permanently. Such a failure is stored, so every
    retry of the flow would raise it again.
    """
    return any(isinstance(each, (StepFailed, JobFailed, JobCancelled)) for each in causes(error))


def is_defect(error: BaseException, give_up_on: ErrorTypes = ()) -> bool:
    """Return whether the error, or any member of an exception group, indicates a bug in the task's code.

    In a flow, this includes the failure of a step or child job that a bug caused. Exception types listed in
    `give_up_on` are not treated as bugs, because the task expects them.
    """
    listed = give_up_on if isinstance(give_up_on, tuple) else (give_up_on,)  # pyright: ignore[reportUnnecessaryIsInstance]  a single class is accepted too
    expected = tuple(kind for kind in listed if issubclass(kind, _DEFECTS))
    return any(isinstance(leaf, _DEFECTS) and not isinstance(leaf, expected) for leaf in leaf_errors(error)) or any(
        isinstance(cause, (StepFailed, JobFailed)) and cause.defect for cause in causes(error)
    )


def verdict_in(error: BaseException) -> Verdict | None:
    """Return the `Snooze`, `RetryLater`, `Cancel` or `Reject` that this error is or contains, or None.

    If an exception group contains several, the order of precedence is `Reject`, `Cancel`, `RetryLater`, `Snooze`. Among
    several of one class, the one with the longest delay wins.
    """
    if isinstance(error, Verdict):
        return error
    return max(
        (each for each in leaf_errors(error) if isinstance(each, Verdict)), key=_verdict_precedence, default=None
    )


def _verdict_precedence(verdict: Verdict) -> tuple[int, int]:
    order = (Snooze, RetryLater, Cancel, Reject)
    rank = next((n for n, kind in enumerate(order) if isinstance(verdict, kind)), order.index(Cancel))
    return rank, getattr(verdict, "delay_us", 0)


def _match_explicitly(
    error: BaseException, include: ErrorTypes, exclude: ErrorTypes, prevails: bool, depth: int
) -> bool | None:
    """Return True if the error matches a type in `include`, False if it matches one in `exclude`, or else None.

    The error's causes and the members of an exception group are checked too. If one member of a group gives True and
    another gives False, the result is the value of `prevails`.
    """
    if isinstance(error, exclude):
        return False
    answers = {_match_explicitly(member, include, exclude, prevails, depth + 1) for member in members_of(error)}
    if answers:
        if prevails in answers:
            return prevails
        if len(answers) == 1 and None not in answers:
            return not prevails
    if isinstance(error, include):
        return True
    cause = error.__cause__
    return (
        None if cause is None or depth > _MAX_DEPTH else _match_explicitly(cause, include, exclude, prevails, depth + 1)
    )


def is_outage(error: BaseException) -> bool:
    """Return whether the error indicates that an external service is unavailable.

    The error's causes are checked too. For an exception group, every member must indicate an unavailable service.

    Such errors are worth more retries than others, because a restarting server is back within minutes. They therefore
    have their own attempt limit, `Retry.outage`.
    """
    try:
        return all(any(_indicates_outage(each) for each in _cause_chain(leaf)) for leaf in leaf_errors(error))
    except Exception:  # noqa: BLE001  attributes of a third-party exception may raise anything
        return False


def is_lost_answer(error: BaseException) -> bool:
    """Return whether the error, or any member of a group, shows that a request was sent and got no answer."""
    return any(_has_lost_answer(leaf, _LOST_ANSWERS) for leaf in leaf_errors(error))


def is_late_answer(error: BaseException) -> bool:
    """Return whether the error, or any member of a group, is a timeout after a request was sent."""
    return any(_has_lost_answer(leaf, _LATE_ANSWERS) for leaf in leaf_errors(error))


def _has_lost_answer(error: BaseException | None, class_names: frozenset[str]) -> bool:
    for _ in range(_MAX_DEPTH):
        if error is None:
            break
        names = {kind.__name__ for kind in type(error).__mro__}
        if names & _NEVER_CONNECTED:
            return False
        if names & class_names or isinstance(error, TimeoutError):
            return True
        error = error.__cause__ or error.__context__  # Many clients wrap an error without `from`.
    return False


def is_read_only(error: BaseException) -> bool:
    """Return whether the error or a cause says that a database takes no writes, as a former primary does."""
    return database_code(error) in _READ_ONLY


def is_conflict(error: BaseException) -> bool:
    """Return whether the error or a cause is a database's serialization failure or deadlock."""
    return database_code(error) in _CONFLICTS


def database_code(error: BaseException) -> str | int | None:
    """Return MySQL's error number, or else PostgreSQL's SQLSTATE, from the error or the first cause that has one."""
    for each in causes(error):
        if type(each).__name__ == "OperationalError" and each.args and isinstance(each.args[0], int):
            return each.args[0]
        if code := getattr(each, "sqlstate", None) or getattr(each, "pgcode", None):
            return str(code)
    return None


def retry_after_us(error: BaseException, now: int) -> int:
    """Return the longest wait that a `Retry-After` header in the error or its causes asks for, from 0 up to a day."""
    longest_us = 0
    for each in causes(error):
        with suppress(Exception):  # The header may be invalid, and third-party attributes may raise anything.
            headers = getattr(each, "headers", None) or getattr(getattr(each, "response", None), "headers", None)
            for name, value in headers.items() if headers else ():
                if name.lower() == "retry-after":
                    longest_us = max(longest_us, ends_at(value, now, name=name) - now)
    return min(longest_us, DAY)


def _cause_chain(error: BaseException) -> Iterator[BaseException]:
    current: object = error
    for _ in range(_MAX_DEPTH):
        if not isinstance(current, BaseException):
            return
        yield current
        current = current.__cause__ or getattr(current, "reason", None)  # urllib stores the cause in `reason`.


def _indicates_outage(error: BaseException) -> bool:
    if isinstance(error, OSError) and error.errno in _ERRNOS:
        return True
    if _status_code(error) in _TEMPORARY_STATUSES or is_read_only(error):
        return True
    return any(
        _OUTAGE_CLASS_NAME.search(kind.__name__) or _is_database_unavailable(kind, error)
        for kind in type(error).__mro__
    )


def _status_code(error: BaseException) -> object:
    """Return the status code from the attributes that HTTP clients and smtplib use for it, or None."""
    for holder in (error, getattr(error, "response", None)):
        for name in ("status_code", "status", "code", "smtp_code"):
            if isinstance(code := getattr(holder, name, None), int):
                return code
    return None


def _is_database_unavailable(kind: type, error: BaseException) -> bool:
    code = getattr(error, "sqlite_errorcode", _DATABASE_IS_BUSY)
    return kind.__name__ == "OperationalError" and code & 0xFF == _DATABASE_IS_BUSY
