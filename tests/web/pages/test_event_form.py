"""Test the form with which a user answers a waiting flow."""

import msgspec
import pytest

from relet.web.pages.flows import decision_of, fields_of, parse_event_value


class Review(msgspec.Struct):
    urgent: bool
    approved: bool
    ok: bool
    reviewers: list[str]
    labels: list[str] = []


FIELDS = fields_of(msgspec.json.schema(Review))


def test_event_form_has_only_one_pair_of_approve_and_decline_buttons():
    assert [field.label for field in FIELDS if field.widget == "decision"] == ["Approved"]


@pytest.mark.parametrize(("typed", "reviewers"), [(" ann \r\n\r\nbob", ["ann", "bob"]), ("", [])])
def test_event_form_reads_a_list_field_as_one_item_per_line(typed: str, reviewers: list[str]):
    required, optional = FIELDS[-2:]
    assert parse_event_value({required.name: typed, optional.name: ""}) == {"value": {"reviewers": reviewers}}


@pytest.mark.parametrize(
    ("value", "word"),
    [(False, "declined"), ({"approved": False}, "declined"), ({"ok": True}, "approved"), ({"ok": "no"}, "answered")],
)
def test_approval_event_value_is_summarized_as_approved_or_declined(value: object, word: str):
    assert decision_of(value) == word
