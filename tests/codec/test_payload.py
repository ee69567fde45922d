"""The rule for JSON payloads.

It is checked before anything is sent, and its error names the path of the offending value.
"""

import enum
import json
import math
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, cast
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.codec.payload import (
    MAX_BYTES,
    MAX_DEPTH,
    MAX_INT,
    MIN_INT,
    encode,
    encode_by_name,
    find_violation,
    parse_json,
)
from relet.errors import PayloadError, UsageError

TEXT = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=20)
FINE = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(MIN_INT, MAX_INT)
    | st.floats(allow_nan=False, allow_infinity=False)
    | TEXT
    | st.sampled_from(["null", "\\u0000", "T10:20:30", "12345678901234567890", '"', "[[[["]),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=20,
)
BAD = st.sampled_from(
    [math.nan, math.inf, -math.inf, 2**63, -(2**63) - 1, 2**64, 10**400, "a\0b", "\ud800", datetime(2030, 1, 1)]  # noqa: DTZ001
)


def text_of(value: object) -> str:
    return encode(value, "the payload", max_bytes=MAX_BYTES)


def nested(depth: int) -> list[Any]:
    value: list[Any] = []
    for _ in range(depth - 1):
        value = [value]
    return value


@pytest.mark.slow
@given(FINE)
def test_valid_payload_round_trips_exactly(value: Any) -> None:
    text = text_of(value)
    assert repr(json.loads(text)) == repr(json.loads(json.dumps(value)))
    assert text_of(json.loads(text)) == text
    assert parse_json(text, "x") == json.loads(text)


@pytest.mark.slow
@given(FINE, BAD, st.integers(0, 4), st.booleans())
def test_invalid_value_at_any_nesting_depth_is_refused_with_an_error_that_gives_its_location(
    neighbour: Any, bad: Any, depth: int, named: bool
) -> None:
    value: Any = bad
    path = ""
    for _ in range(depth):
        value = {"a": neighbour, "k": value} if named else [neighbour, value]
        path = f"k.{path}" if named and path and not path.startswith("[") else f"k{path}" if named else f"[1]{path}"
    with pytest.raises(PayloadError) as refusal:
        text_of(value)
    assert refusal.value.path == path
    assert "Nothing was written." in str(refusal.value)
    assert isinstance(refusal.value, UsageError)


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (math.nan, "nan is not a valid JSON number"),
        (-math.inf, "-inf is not a valid JSON number"),
        (2**63, "9223372036854775808 does not fit a 64-bit integer; pass it as text or Decimal"),
        pytest.param(10**200_000, "an integer of more than 60 digits does not fit", id="huge"),
        ("a\0", "the text contains a NUL character"),
        ("\udfff", "the text contains a lone surrogate"),
        ({"\0": 1}, "the text contains a NUL character"),
        (datetime(2030, 1, 1), "has no time zone; use datetime.now(UTC)"),  # noqa: DTZ001
        (datetime(1800, 1, 1, tzinfo=timezone(timedelta(seconds=3661))), "a time zone with seconds"),
        (nested(MAX_DEPTH + 1), "nested deeper than 100 levels"),
        (nested(100_000), "nested deeper than 100 levels, or contains itself"),
        (object(), "JSON cannot represent a value of class object"),
        ([1j], "JSON cannot represent a value of class complex"),
        ({(1, 2): 3}, "keys"),
        ("x" * MAX_BYTES, "it is 262,146 bytes of JSON, and 262,144 is the limit"),
        ("é" * (MAX_BYTES // 2), "is the limit"),
    ],
)
def test_payload_error_states_short_reason(value: object, reason: str) -> None:
    with pytest.raises(PayloadError) as refusal:
        text_of(value)
    assert reason in str(refusal.value)
    assert len(str(refusal.value)) < 400


def test_values_exactly_at_the_size_depth_and_number_limits_are_accepted() -> None:
    for value in (
        MIN_INT,
        MAX_INT,
        5e-324,
        1.7976931348623157e308,
        nested(MAX_DEPTH),
        "x" * (MAX_BYTES - 2),
        "\x01\x7f\u2028",
    ):
        assert json.loads(text_of(value)) == value
    assert text_of(-0.0) == "-0.0"
    assert json.loads(text_of(2**53 + 1)) == 2**53 + 1


def test_a_value_that_contains_itself_is_refused() -> None:
    ring: list[Any] = []
    ring.append(ring)
    with pytest.raises(PayloadError, match="contains itself"):
        text_of(ring)


def test_dictionaries_keep_order_and_sets_are_sorted() -> None:
    value = {"b": 1, "a": {"z", "y", "x"}, "c": (1, {"z": [{"k": 1, "a": 2}], "e": 1})}
    text = encode(value, "the payload", max_bytes=MAX_BYTES, sets=True)
    assert text == '{"b":1,"a":["x","y","z"],"c":[1,{"z":[{"k":1,"a":2}],"e":1}]}'
    assert text_of({"b": 1, "a": 2}) == '{"b":1,"a":2}'


def test_uuids_decimals_datetimes_and_similar_types_are_encoded_as_json_strings() -> None:
    class Color(enum.Enum):
        RED = "red"

    class Shout(str):
        __slots__ = ()

    value = [
        UUID(int=1),
        Decimal("1.50"),
        Path("a/b"),
        datetime(2030, 1, 1, tzinfo=UTC),
        b"\xff",
        Color.RED,
        Shout("x"),
    ]
    assert (
        text_of(value)
        == '["00000000-0000-0000-0000-000000000001","1.50","a/b","2030-01-01T00:00:00Z","/w==","red","x"]'
    )


def test_file_path_containing_invalid_unicode_is_refused() -> None:
    with pytest.raises(PayloadError, match="lone surrogate"):
        text_of([Path("a\udcff")])


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('{"a": 1, "a": 2}', "'a' appears twice"),
        ('[{"b": {"x": 1, "x": 1}}]', "'x' appears twice"),
        ("[NaN]", "NaN is not a valid JSON number"),
        ("[-Infinity]", "-Infinity is not a valid JSON number"),
        ("[1e400]", "inf is not a valid JSON number"),
        ("[9223372036854775808]", "does not fit a 64-bit integer"),
        ("1" * 5_000, "it is not valid JSON"),
        ('"\\u0000"', "NUL"),
        ('"\\ud800"', "lone surrogate"),
        ("[" * 100_000, "nested deeper than 100 levels"),
        ("[" * 101 + "]" * 101, "nested deeper than 100 levels"),
        ("{'a': 1}", "it is not valid JSON"),
        ("", "it is not valid JSON"),
        (b"\xff\xfe\xfd", "it is not valid JSON"),
    ],
)
def test_parsing_invalid_json_text_raises_an_error_that_gives_the_reason(text: str | bytes, reason: str) -> None:
    with pytest.raises(PayloadError) as refusal:
        parse_json(text, "the body")
    assert str(refusal.value).startswith("the body")
    assert reason in str(refusal.value)


def test_arguments_can_be_encoded_from_the_task_name_alone_without_importing_the_task() -> None:
    text = encode_by_name({"order_id": 7, "when": datetime(2030, 1, 1, tzinfo=UTC)}, task="billing.charge")
    assert text == '{"order_id":7,"when":"2030-01-01T00:00:00Z"}'
    assert encode_by_name({}, task="t") == "{}"


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"a b": 1}, "'a b' is not a valid parameter name"),
        ({7: 1}, "7 is not a valid parameter name"),
        ({"a": math.nan}, "the arguments of task 'billing.charge', at a: nan"),
        ({"a": {"b": [1, object()]}}, "at a: JSON cannot represent a value of class object"),
    ],
)
def test_invalid_arguments_are_refused_when_a_task_is_enqueued_by_name(arguments: dict[Any, Any], reason: str) -> None:
    with pytest.raises(PayloadError) as refusal:
        encode_by_name(cast("dict[str, object]", arguments), task="billing.charge")
    assert reason in str(refusal.value)


@pytest.mark.slow
@given(st.recursive(FINE | BAD, lambda inner: st.lists(inner, max_size=3), max_leaves=4))
def test_encoder_and_validator_agree_on_which_payloads_are_invalid(value: Any) -> None:
    try:
        text_of(value)
    except PayloadError:
        assert find_violation(value) is not None
    else:
        assert find_violation(value) is None
