"""Priorities by name and by number, higher first."""

from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.errors import UsageError
from relet.job.job import CRITICAL, HIGH, HIGHEST, LOW, LOWEST, NORMAL, Priority, priority_name, to_priority


@pytest.mark.parametrize(
    ("written", "number"),
    [
        ("low", LOW),
        ("Normal", NORMAL),
        ("HIGH", HIGH),
        (" critical ", CRITICAL),
        ("2", 2),
        ("-1", -1),
        ("+7", 7),
        (2, 2),
    ],
)
def test_priority_can_be_given_as_a_name_or_as_a_number(written: Priority, number: int) -> None:
    assert to_priority(written) == number


def test_named_priorities_are_in_ascending_order() -> None:
    assert LOW < NORMAL < HIGH < CRITICAL


@given(st.integers(LOWEST, HIGHEST))
def test_any_valid_priority_number_is_unchanged_after_being_formatted_and_parsed(number: int) -> None:
    assert to_priority(number) == number
    assert to_priority(priority_name(number)) == number


@pytest.mark.parametrize(
    "written",
    [LOWEST - 1, HIGHEST + 1, 10**400, "urgent", "", "1.5", "٣", "99999999", 1.0, True, None, [1], "x" * 10_000],
)
def test_invalid_priority_is_refused(written: object) -> None:
    with pytest.raises(UsageError, match="low, normal, high, critical, or an integer from -32768 to 32767") as refusal:
        to_priority(cast("Priority", written))
    assert len(str(refusal.value)) < 250
