"""One rule validates all kinds of names, and its error states which name is wrong and why."""

import unicodedata
from collections.abc import Callable
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.errors import UsageError
from relet.formats import names

KINDS: list[tuple[Callable[[str], str], int]] = [
    (names.queue_name, names.QUEUE_BYTES),
    (names.worker_name, names.WORKER_BYTES),
    (names.label_name, names.LABEL_BYTES),
    (names.task_name, names.TASK_BYTES),
    (names.unique_key, names.KEY_BYTES),
]
every_kind = pytest.mark.parametrize(("check", "limit"), KINDS)


@pytest.mark.slow
@every_kind
@pytest.mark.parametrize(
    "name",
    [
        "a",
        "billing.charge",
        "o'hara; drop table job;--",
        '"%s"',
        "../x",
        "a b",
        "Größe",
        "注文",
        "שלום",
        "👩‍👩‍👧",
        "e\u0301",
        "[x]{y}",
    ],
)
def test_names_with_punctuation_spaces_or_unicode_are_accepted_unchanged(
    check: Callable[[str], str], limit: int, name: str
) -> None:
    assert check(name) is name


@pytest.mark.slow
@every_kind
@pytest.mark.parametrize(
    ("name", "flaw"),
    [
        ("", "it is empty"),
        (" a", "begins or ends with whitespace"),
        ("a\u3000", "begins or ends with whitespace"),
        ("a\nb", "a control character \\(U\\+000A\\)"),
        ("a\0b", "a control character \\(U\\+0000\\)"),
        ("a\x7fb", "a control character"),
        ("a\x85b", "a control character"),
        ("a\u2028b", "a line separator"),
        ("a\ud800b", "a lone surrogate"),
        ("gpj.\u202egnp", "changes the text direction"),
        ("a\u2066b", "changes the text direction"),
        (7, "it is a int, not text"),
        (b"a", "it is a bytes, not text"),
        (None, "it is a NoneType, not text"),
    ],
)
def test_invalid_name_is_refused_with_reason(check: Callable[[str], str], limit: int, name: object, flaw: str) -> None:
    with pytest.raises(UsageError, match=flaw) as refusal:
        check(cast("str", name))
    assert str(refusal.value).isascii()
    assert str(refusal.value).isprintable()


@pytest.mark.slow
@every_kind
def test_name_length_is_limited_in_bytes(check: Callable[[str], str], limit: int) -> None:
    assert check("a" * limit)
    assert check("é" * (limit // 2))
    for name in ("a" * (limit + 1), "é" * (limit // 2 + 1), "x" * 10_000_000):
        with pytest.raises(UsageError, match=f"longer than {limit} bytes") as refusal:
            check(name)
        assert len(str(refusal.value)) < 200


def test_long_names_with_same_prefix_stay_distinct() -> None:
    one, other = "q" * 100 + "1", "q" * 100 + "2"
    assert names.queue_name(one) != names.queue_name(other)


def test_asterisk_is_refused_as_queue_name() -> None:
    with pytest.raises(UsageError, match="all queues"):
        names.queue_name("*")


@pytest.mark.slow
@given(st.text(max_size=140))
def test_valid_name_is_safe_to_store_and_print(name: str) -> None:
    try:
        names.queue_name(name)
    except UsageError:
        return
    assert 0 < len(name.encode()) <= names.QUEUE_BYTES
    assert name == name.strip()
    assert len(name.splitlines()) == 1
    assert not any(
        unicodedata.bidirectional(char) in ("RLO", "LRO", "RLE", "LRE", "RLI", "LRI", "FSI", "PDF", "PDI")
        for char in name
    )
    assert not any(unicodedata.category(char) in ("Cc", "Cs") for char in name)


@pytest.mark.slow
@given(st.text(st.characters(codec="ascii"), min_size=1, max_size=20))
def test_ascii_name_is_validated_by_the_same_rules_as_a_name_with_non_ascii_letters(name: str) -> None:
    def passes(text: str) -> bool:
        try:
            names.task_name(text)
        except UsageError:
            return False
        return True

    assert passes(name) == passes(f"{name[0]}é{name[1:]}" if len(name) > 1 else name)
