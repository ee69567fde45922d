"""A set is encoded to the same text in every process, even if its members cannot be sorted."""

from dataclasses import dataclass
from enum import Enum
from typing import Any

import msgspec
import pytest

from tests.codec.test_roundtrip import taking

Right = Enum("Right", {name: name for name in "fedcba"})


@dataclass(frozen=True)
class Seat:
    row: int


class Role(msgspec.Struct, rename="camel"):
    own_rights: frozenset[Right]


@pytest.mark.parametrize(
    ("hint", "value", "text"),
    [
        (set[Right], set(Right), '["a","b","c","d","e","f"]'),
        (set[int | None], {None, 8, 1}, "[1,8,null]"),
        (set[Seat], {Seat(2), Seat(3), Seat(1)}, '[{"row":1},{"row":2},{"row":3}]'),
        (
            dict[int, list[Role]],
            {2: [Role(frozenset(Right))], 1: []},
            '{"2":[{"ownRights":["a","b","c","d","e","f"]}],"1":[]}',
        ),
    ],
    ids=["enums", "optional", "records", "nested"],
)
def test_set_whose_members_cannot_be_compared_is_encoded_in_the_order_of_their_json_text(
    hint: Any, value: Any, text: str
) -> None:
    codec = taking(hint)
    assert codec.encode_result(value) == text
    assert codec.decode_args(codec.encode_args((value,), {})) == ((value,), {})
