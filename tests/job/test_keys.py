"""Key templates are validated at definition.

Different values give different keys, which are short enough for every store.
"""

import enum
import inspect
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any, TypedDict
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.errors import DefinitionError, UsageError
from relet.formats.names import KEY_BYTES, unique_key
from relet.job.keys import KeyTemplate


@dataclass
class User:
    id: int
    email: str
    friends: "list[User]"

    @property
    def domain(self) -> str:
        return self.email.partition("@")[2]


class Address(TypedDict):
    street: str


class Color(enum.Enum):
    RED = "red"


def charge(
    order_id: int, user: User, address: Address, region: str = "eu", *parts: str, note: Any = None, **rest: Any
) -> None: ...


def template(text: str, function: Callable[..., Any] = charge) -> KeyTemplate:
    return KeyTemplate.parse(text, inspect.signature(function), "billing.charge")


def two(a: Any, b: Any) -> None: ...


ANN = User(1, "ann@example.org", [])


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ("once", "once"),
        ("order:{order_id}", "order:7"),
        ("{order_id}-{region}", "7-eu"),
        ("mail:{user.email}", "mail:ann@example.org"),
        ("{user.domain}", "example.org"),
        ("{address.street}/{order_id}", "Main St/7"),
        ("{rest.tenant}:{order_id}", "t1:7"),
        ("{{{order_id}}}", "{7}"),
    ],
)
def test_key_template_is_filled_in_from_the_arguments_and_defaults_of_the_task(text: str, key: str) -> None:
    arguments: dict[str, Any] = {"order_id": 7, "user": ANN, "address": {"street": "Main St"}, "rest": {"tenant": "t1"}}
    assert template(text).render(arguments) == key


@pytest.mark.parametrize(
    ("text", "flaw"),
    [
        ("order:{oder_id}", "{oder_id} is not a parameter of the task; its parameters are order_id, user"),
        ("{parts}", "{parts} is not a parameter"),
        ("{}", "{} is not a valid field"),
        ("{0}", "{0} is not a valid field"),
        ("{user[0]}", "is not a valid field"),
        ("{user.__class__}", "is not a valid field"),
        ("{user._secret}", "is not a valid field"),
        ("{user.id.}", "is not a valid field"),
        ("{order_id:>10}", "has a format or a conversion"),
        ("{order_id!r}", "has a format or a conversion"),
        ("{order_id", "expected '}'"),
        ("order}", "Single '}'"),
        ("{user.nme}", "User has no attribute 'nme'"),
        ("{address.city}", "Address has no attribute 'city'"),
        ("{user}", "{user} is a whole User object, which cannot be part of a key; name one of its attributes"),
        ("{order_id}{region}", "two fields must be separated by a character"),
        ("{order_id}and{region}", "two fields must be separated by a character"),
        ("", "it is empty"),
        (" {order_id}", "begins or ends with whitespace"),
        ("order\n{order_id}", "a control character"),
        ("x" * 513, "longer than 512 bytes"),
    ],
)
def test_invalid_template_is_refused_at_task_definition(text: str, flaw: str) -> None:
    with pytest.raises(DefinitionError) as refusal:
        template(text)
    assert "task 'billing.charge': the key template" in str(refusal.value)
    assert flaw in str(refusal.value)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("a:b", "a:b"),
        (True, "true"),
        (-7, "-7"),
        (UUID(int=1), "00000000-0000-0000-0000-000000000001"),
        (Decimal("1.50"), "1.5"),
        (Decimal("-0.00"), "0"),
        (Decimal("1E+3"), "1000"),
        (date(2030, 1, 2), "2030-01-02"),
        (datetime(2030, 1, 1, 2, tzinfo=timezone(timedelta(hours=2))), "2030-01-01T00:00:00+00:00"),
        (Color.RED, "red"),
        (PurePosixPath("a/b"), "a/b"),
        ("a\\b", "a\\x5cb"),
        ("a\nb\0", "a\\x0ab\\x00"),
        (" a ", "\\x20a\\x20"),
        ("\u202eb", "\\u202eb"),
        ("日本", "日本"),
    ],
)
def test_key_template_formats_each_supported_argument_type(value: object, text: str) -> None:
    assert template("{note}").render({"note": value}) == text


@pytest.mark.parametrize(
    ("value", "flaw"),
    [
        (None, "is None, and all calls without it would share one key"),
        ("", "is '', and all calls"),
        (1.5, "has the type float"),
        ([1], "has the type list"),
        (object(), "has the type object"),
        (datetime(2030, 1, 1), "without a time zone"),  # noqa: DTZ001
        (Decimal("NaN"), "not finite"),
        (Decimal("1E+100000"), "too large"),
        (10**400, "more than 64 bits"),
    ],
)
def test_key_template_rejects_arguments_such_as_none_floats_and_lists(value: object, flaw: str) -> None:
    with pytest.raises(UsageError, match=r"task 'billing\.charge'") as refusal:
        template("{note}").render({"note": value})
    assert flaw in str(refusal.value)
    assert "{note} in the template '{note}' cannot be filled in, because the value " in str(refusal.value)
    assert "Nothing was written" in str(refusal.value)


def test_key_template_raises_when_an_argument_it_uses_is_missing_and_has_no_default() -> None:
    with pytest.raises(UsageError, match=r"\{order_id\} in the template .* the value is missing"):
        template("{order_id}").render({})
    with pytest.raises(UsageError, match=r"\{rest.tenant\} in the template .* the value is missing"):
        template("{rest.tenant}").render({"rest": {}})


def test_key_template_cannot_read_the_python_attributes_of_a_dictionary() -> None:
    with pytest.raises(UsageError, match="is missing"):
        template("{note.keys}").render({"note": {}})


def test_key_template_escapes_separators_in_arguments_to_prevent_collisions() -> None:
    pair = template("{a}:{b}", two)
    assert pair.render({"a": "1:2", "b": "3"}) == "1\\x3a2:3"
    assert pair.render({"a": "1", "b": "2:3"}) == "1:2:3"


@pytest.mark.slow
@given(st.sampled_from(["{a}:{b}", "x-{a}, {b}y", "{a}/a/{b}", "{a}🙂{b}", "{a}1.{b}", "a{a}%{b}"]), st.data())
def test_key_template_gives_different_keys_for_different_arguments(text: str, data: st.DataObject) -> None:
    values = st.text(st.sampled_from("ab1x:/,-. \\%3\n🙂"), min_size=1, max_size=6)
    one, other = (data.draw(st.fixed_dictionaries({"a": values, "b": values})) for _ in range(2))
    pair = template(text, two)
    assert (pair.render(one) == pair.render(other)) == (one == other)


@pytest.mark.slow
@given(st.text(st.characters(exclude_categories=["Cs"]), min_size=1))
def test_any_non_empty_string_argument_produces_a_valid_deduplication_key(value: str) -> None:
    assert unique_key(template("{note}").render({"note": value}))


def test_overlong_key_is_shortened_to_a_prefix_plus_a_hash() -> None:
    url = "https://example.org/" + "é" * 5_000
    one, other = (template("fetch:{note}").render({"note": f"{url}{n}"}) for n in (1, 2))
    assert one != other
    assert one.startswith("fetch:https://example.org/éé")
    assert len(one.encode()) <= KEY_BYTES
    assert one == template("fetch:{note}").render({"note": f"{url}1"})


def test_datetime_in_key_is_independent_of_time_zone() -> None:
    noon = datetime(2030, 1, 1, 12, tzinfo=UTC)
    keys = {template("{note}").render({"note": noon.astimezone(timezone(timedelta(hours=n)))}) for n in range(-5, 5)}
    assert len(keys) == 1
