"""A job's requirements and a worker's offers, as canonical `key=value` tokens."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.errors import UsageError
from relet.job.requirements import offers, parse, tokens

WORDS = st.text(st.characters(codec="ascii", categories=("L", "N")), min_size=1, max_size=8)
NEEDS = st.dictionaries(WORDS, st.one_of(WORDS, st.booleans(), st.integers(-(2**63), 2**63 - 1)), max_size=5)


def test_required_worker_capabilities_are_converted_to_sorted_key_value_strings() -> None:
    assert tokens({"region": "eu", "gpu": "a100", "spot": True, "cuda": 12}) == (
        "cuda=12",
        "gpu=a100",
        "region=eu",
        "spot=true",
    )


def test_worker_can_declare_several_values_for_one_capability() -> None:
    assert offers({"gpu": ["a100", "h100"], "spot": False, "cuda": (11, 12)}) == {
        "gpu=a100",
        "gpu=h100",
        "spot=false",
        "cuda=11",
        "cuda=12",
    }


def test_job_can_run_only_on_a_worker_that_has_all_the_capabilities_it_requires() -> None:
    worker = offers({"gpu": ["a100", "h100"], "region": "eu"})
    assert worker.issuperset(tokens({}))
    assert worker.issuperset(tokens({"gpu": "h100", "region": "eu"}))
    assert not worker.issuperset(tokens({"gpu": "h100", "region": "us"}))
    assert not worker.issuperset(tokens({"gpu": "a100", "spot": True}))
    assert not offers({}).issuperset(tokens({"gpu": "a100"}))


@pytest.mark.parametrize(
    ("text", "parsed"),
    [
        ("gpu=a100,region=eu", ("gpu=a100", "region=eu")),
        (" region = eu , gpu=a100, gpu=a100,", ("gpu=a100", "region=eu")),
        ("spot", ("spot=true",)),
        ("gpu=h100,gpu=a100", ("gpu=a100", "gpu=h100")),
        ("", ()),
    ],
)
def test_comma_separated_capabilities_from_the_command_line_are_parsed(text: str, parsed: tuple[str, ...]) -> None:
    assert parse(text) == parsed


@pytest.mark.slow
@given(NEEDS)
def test_worker_capabilities_can_be_given_as_a_string_or_a_dictionary(
    needs: dict[str, Any],
) -> None:
    assert parse(",".join(tokens(needs))) == tokens(needs)
    assert offers(needs).issuperset(tokens(needs))


@pytest.mark.parametrize(
    "needs",
    [
        {"": "x"},
        {"a=b": "x"},
        {"a": "b,c"},
        {"a": "b=c"},
        {"a": ""},
        {"a": " b"},
        {"a": "x\n"},
        {"a": 1.5},
        {"a": None},
        {"a": "x" * 200},
        ["gpu"],
        "gpu",
    ],
)
def test_required_capability_with_an_invalid_name_or_value_is_refused(needs: dict[str, Any]) -> None:
    with pytest.raises(UsageError):
        tokens(needs)


@pytest.mark.parametrize("text", ["=x", "a=", "a=b=c", "a=\x00"])
def test_malformed_capability_on_the_command_line_is_refused(text: str) -> None:
    with pytest.raises(UsageError):
        parse(text)


def test_error_message_names_the_capability_whose_value_is_invalid() -> None:
    with pytest.raises(UsageError, match="capability 'gpu' is not valid: its value is a float"):
        tokens({"gpu": 1.5})  # pyright: ignore[reportArgumentType]  the mistake is the test
