"""An error keeps its class name, frames and causes when it is redacted, and loses its secrets and local variables."""

import json
import traceback

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from relet.formats.redact import RedactedError, redact_traceback
from relet.rules.monitoring.cause import group_by_cause

SECRET = "emases-nepo"
URL = f"postgresql://shop:{SECRET}@db.example/shop"


class NeedsArguments(Exception):
    def __init__(self, *, status):
        super().__init__(f"status {status} from {URL}")


def connect(error):
    raise error


def raised(error):
    try:
        connect(error)
    except BaseException as caught:
        return caught


def all_texts(error):
    """Return everything that an outlet can read from a redacted error."""
    redacted = RedactedError.of(error)
    rebuilt = traceback.TracebackException.from_exception(redacted.exception(), capture_locals=True)
    return "\n".join([redacted.message, redacted.traceback, repr(redacted.exception().args), *rebuilt.format()])


def locations(error):
    return [(frame.filename, frame.lineno, frame.name) for frame in traceback.extract_tb(error.__traceback__)]


@pytest.mark.parametrize(
    "error",
    [
        KeyError("CHF"),
        OSError(2, "No such file", "a.png"),
        SystemExit(3),
        ValueError(),
        ValueError("two\nlines"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid start byte"),
        json.JSONDecodeError("Expecting value", "", 0),
    ],
    ids=repr,
)
def test_redacted_copy_of_an_exception_without_secrets_prints_like_the_original(error):
    original = raised(error)
    rebuilt = RedactedError.of(original).exception()
    assert traceback.format_exception_only(rebuilt) == traceback.format_exception_only(original)
    assert locations(rebuilt) == locations(original)
    assert "^" not in "".join(traceback.format_exception(rebuilt)), "the columns of the copy would be wrong"


def test_redacted_copy_of_a_builtin_exception_is_an_instance_of_the_original_class():
    assert isinstance(RedactedError.of(raised(KeyError("CHF"))).exception(), KeyError)


def test_redacted_copy_of_an_exception_keeps_its_chained_exceptions():
    error = raised(RuntimeError("outer"))
    error.__cause__ = raised(OSError("middle"))
    error.__cause__.__context__ = raised(KeyError("inner"))
    rebuilt = RedactedError.of(error).exception()
    assert [str(each) for each in (rebuilt, rebuilt.__cause__, rebuilt.__cause__.__context__)] == [
        "outer",
        "middle",
        "'inner'",
    ]
    assert rebuilt.__cause__.__cause__ is None
    assert locations(rebuilt.__cause__) == locations(error.__cause__)


def with_cause():
    error = RuntimeError("no")
    error.__cause__ = raised(OSError(URL))
    return error


def with_note():
    error = RuntimeError("no")
    error.add_note(URL)
    return error


@pytest.mark.parametrize(
    "make",
    [
        lambda: OSError(URL),
        lambda: NeedsArguments(status=500),
        lambda: ValueError(f"bad key\n-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----"),
        lambda: ExceptionGroup("several", [raised(OSError(URL))]),
        with_cause,
        with_note,
    ],
    ids=["message", "own class", "several lines", "group", "cause", "note"],
)
def test_secret_is_redacted_in_the_message_notes_cause_and_group_members_of_an_exception(make):
    assert SECRET not in all_texts(raised(make()))


def test_secret_in_a_source_line_of_a_traceback_is_redacted():
    with pytest.raises(OSError, match="shop") as caught:
        raise OSError("postgresql://shop:written-in-the-source@db.example/shop")
    assert "written-in-the-source" not in all_texts(caught.value)


def test_unclosed_bracket_does_not_make_redaction_hide_the_rest_of_a_traceback():
    stack = 'Traceback (most recent call last):\n  File "a.py", line 1, in f\n    secrets = {\n'
    rest = '  File "a.py", line 7, in g\n    rates[currency]\nKeyError: 7\n'
    assert redact_traceback(stack + rest).endswith(rest)


def test_javascript_stack_trace_is_still_printed_with_the_redacted_exception():
    redacted = RedactedError(f"TypeError: cannot reach {URL}", f"TypeError: {URL}\n    at resize (worker.mjs:12:5)")
    text = "".join(traceback.format_exception(redacted.exception()))
    assert "at resize (worker.mjs:12:5)" in text
    assert SECRET not in text


PIECES = [
    "Traceback (most recent call last):\n",
    '  File "a.py", line 0, in f\n',
    "    x\n",
    "a.: b",
    "\n",
    "  | ",
    "é",
]


@pytest.mark.slow
@settings(derandomize=True, max_examples=200)
@given(st.text(st.characters(exclude_categories=["Cs"])), st.lists(st.sampled_from(PIECES)).map("".join))
def test_any_stored_error_can_be_formatted_as_a_traceback(description, stack):
    assert traceback.format_exception(RedactedError(description, stack).exception())


@pytest.mark.slow
@pytest.mark.parametrize("secret", [URL, f"--password {SECRET}", f"password: {SECRET}"])
def test_no_part_of_a_secret_leaks_when_a_long_error_message_is_truncated_in_the_middle_of_it(secret):
    for position in (*range(1900, 2000), *range(3950, 4100)):
        message = f"{'x ' * 3000:.{position}} {secret} {'y ' * 3000:.{6000 - position}}"
        redacted = RedactedError.of(ValueError(message))
        shown = redacted.message + redacted.traceback
        assert "shortened" in shown
        assert SECRET[:4] not in shown
        assert SECRET[-4:] not in shown


@pytest.mark.parametrize(
    "error",
    [
        f"Command '['false', '--password', '{SECRET}']' failed",
        f"can't log in with {{'password': '{SECRET}'}}",
        f"{'x' * 268} {URL}",
    ],
)
def test_secret_is_redacted_in_the_summary_line_of_a_group_of_similar_failures(error):
    (cause,) = group_by_cause([(b"1", "pay", error, 0)])
    assert SECRET[:6] not in cause.line
