"""Test which terms a job is indexed by, and which typed terms count as job ids."""

import inspect

import pytest

from relet.job.keys import searchable, terms_of
from relet.rules.monitoring.search import Term


@pytest.mark.parametrize(
    ("args", "terms"),
    [('{"user": {"id": 0}}', ["user.id=0"]), ('{"user": null}', []), ('{"user": "ann"}', []), ("{}", [])],
)
def test_search_index_includes_a_nested_argument_only_if_it_is_present(args: str, terms: list[str]) -> None:
    assert list(terms_of(args, ["user.id"])) == terms


def test_searchable_option_accepts_one_argument_name_instead_of_a_list() -> None:
    assert searchable("user", inspect.signature(lambda user: None), "send") == ("user",)


@pytest.mark.parametrize(("text", "is_id"), [("20301224", False), ("decade", False), ("099a8057", True)])
def test_ordinary_word_or_number_is_not_taken_for_a_job_id(text: str, is_id: bool) -> None:
    assert (Term("", text).job_id is not None) is is_id
