"""Test which conditions on its parents a job keeps when a duplicate call is merged into it."""

import pytest

from relet.job.job import ParentEnd
from relet.job.unique_conflict import MAX_POSITION, first_position_of_call, parents_to_relax


@pytest.mark.parametrize(
    ("call_parents", "relaxed"),
    [
        ({}, [b"a", b"b"]),
        ({b"a": ParentEnd.SUCCESS}, [b"b"]),
        ({b"a": ParentEnd.FAILURE}, []),
        ({b"c": ParentEnd.SUCCESS}, []),
    ],
    ids=["no parent", "fewer parents", "opposite outcome", "new parent"],
)
def test_duplicate_with_fewer_parents_makes_the_other_parents_optional(
    call_parents: dict, relaxed: list[bytes]
) -> None:
    assert parents_to_relax(call_parents, {b"a": ParentEnd.SUCCESS, b"b": ParentEnd.SUCCESS}) == relaxed


def test_dependency_sequence_number_does_not_overflow_after_many_duplicate_enqueues() -> None:
    assert MAX_POSITION - 10 < first_position_of_call(MAX_POSITION - 10) <= MAX_POSITION
