"""Which errors indicate that an outside service is unavailable."""

from __future__ import annotations

import errno
import smtplib
import socket
import sqlite3
from email.message import Message
from types import SimpleNamespace
from typing import Any
from urllib.error import HTTPError, URLError

import pytest

from relet.job.error_matching import chain_contains, error_matches, is_defect, is_outage


class ReadTimeout(Exception): ...


class OperationalError(Exception):
    """An error named like those of psycopg and Django."""


class Answered(Exception):
    """An error with an HTTP status, like those of httpx, requests and the clients of language models."""

    def __init__(self, status: int) -> None:
        super().__init__(f"HTTP {status}")
        self.response = SimpleNamespace(status_code=status)


class Awkward(Exception):
    @property
    def response(self) -> Any:
        raise RuntimeError("there was none")


def http(status: int) -> HTTPError:
    return HTTPError("http://a.example", status, "", Message(), None)


def raised_from(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


def sqlite(code: int) -> Exception:
    error = sqlite3.OperationalError("no")
    error.sqlite_errorcode = code
    return error


@pytest.mark.parametrize(
    "error",
    [
        ConnectionRefusedError(),
        ConnectionResetError(),
        TimeoutError(),
        socket.gaierror(-2, "Name or service not known"),
        OSError(errno.EHOSTUNREACH, "No route to host"),
        URLError(ConnectionRefusedError()),
        URLError(OSError(errno.ENETUNREACH, "")),
        http(429),
        http(503),
        Answered(502),
        smtplib.SMTPServerDisconnected(),
        smtplib.SMTPResponseException(421, b"later"),
        ReadTimeout(),
        OperationalError("connection failed"),
        sqlite(sqlite3.SQLITE_BUSY),
        raised_from(ValueError("no words"), http(503)),
        ExceptionGroup("both", [ConnectionError(), TimeoutError()]),
    ],
    ids=repr,
)
def test_connection_errors_timeouts_and_http_503_count_as_a_service_outage(error: Exception) -> None:
    assert is_outage(error)


@pytest.mark.parametrize(
    "error",
    [
        ValueError(),
        OSError(),
        FileNotFoundError(errno.ENOENT, ""),
        URLError("unknown url type"),
        http(404),
        http(500),
        Answered(400),
        smtplib.SMTPResponseException(550, b"no such mailbox"),
        sqlite(sqlite3.SQLITE_ERROR),
        Awkward(),
        ExceptionGroup("one of them", [ConnectionError(), KeyError()]),
    ],
    ids=repr,
)
def test_programming_errors_and_unknown_errors_do_not_count_as_a_service_outage(error: Exception) -> None:
    assert not is_outage(error)


def test_outage_check_terminates_on_cyclic_exception_chain() -> None:
    error = ValueError()
    assert not is_outage(raised_from(error, raised_from(KeyError(), error)))


@pytest.mark.parametrize("link", ["__cause__", "__context__"])
def test_error_matching_follows_chained_exceptions_inside_an_exception_group(link: str) -> None:
    outage, wrapper = OSError("down"), RuntimeError("query failed")
    setattr(wrapper, link, outage)
    errors = ExceptionGroup("tasks", [ValueError(), wrapper])
    assert chain_contains(errors, outage)
    assert not chain_contains(errors, OSError("down"))


def test_error_matching_terminates_on_a_cyclic_exception_chain() -> None:
    first, second = OSError(), OSError()
    first.__cause__, second.__cause__ = second, first
    assert not chain_contains(first, OSError())
    assert not is_defect(first)


def test_single_exception_class_is_accepted_in_place_of_a_tuple() -> None:
    assert error_matches(ConnectionError(), OSError, (), one_is_enough=True)
    assert not error_matches(ValueError(), OSError, (), one_is_enough=True)
    assert is_defect(TypeError(), OSError)
    assert not is_defect(TypeError(), TypeError)
