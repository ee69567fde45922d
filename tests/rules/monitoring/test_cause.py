"""How failures are grouped by cause."""

import pytest

from relet.rules.monitoring.cause import cause_key, group_by_cause, mask_error


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("HTTP 503 from api.example for lead 12", "HTTP 503 from api.example for lead 9,120"),
        ("no user 'ann'", "no user 'bob'"),
        ('no user "ann"', 'no user "o\'hara"'),
        ("job 01a21317-6c1a-7000-8d86-4efacfe3602d is gone", "job 01a21317-6ce6-7000-8522-68a40e4d292d is gone"),
        ("object at 0x7f299ea294e0", "object at 0x7f299e161620"),
        ("commit deadbeef01 failed", "commit 0123abcd99 failed"),
        ("timed out\nafter one", "timed out\nafter two"),
    ],
)
def test_errors_that_differ_only_in_ids_numbers_or_quoted_values_are_grouped_together(one: str, other: str):
    assert mask_error(one) == mask_error(other)
    assert cause_key("t", one) == cause_key("t", other)


@pytest.mark.parametrize(
    "error",
    [
        "ApiError: CRM answered HTTP {}",
        "HTTPError: HTTP Error {}: failed",
        "HTTPError: {} Client Error: failed for url: https://crm.example/7",
        "HTTPStatusError: Client error '{} Failed' for url 'https://crm.example/7'",
        "APIStatusError: Error code: {} - failed",
        "ApiError: status_code={}",
    ],
)
def test_http_statuses_are_separate_causes(error: str):
    causes = group_by_cause([(b"1", "t", error.format(404), 2), (b"2", "t", error.format(429), 1)])
    assert [cause.is_mixed for cause in causes] == [False, False]


def test_stored_pattern_without_status_covers_every_status():
    (cause,) = group_by_cause([(b"1", "t", "HTTP 503 for lead 7", 1)])
    assert cause.fits("t", "HTTP # for lead #")
    assert not cause.fits("t", "HTTP 404 for lead #")
    assert not cause.fits("other", "HTTP # for lead #")


def test_failures_with_different_messages_or_of_different_tasks_are_not_grouped_together():
    assert mask_error("connection refused") != mask_error("connection reset")
    assert mask_error("added facade") == "added facade"
    assert cause_key("a", "x") != cause_key("b", "x")


def test_very_long_error_message_is_shortened_before_it_is_used_to_group_failures():
    assert len(mask_error("'" * 100_000 + "9" * 100_000)) <= 600


def test_largest_group_of_similar_failures_is_listed_first():
    jobs = [bytes([n]) * 16 for n in range(4)]
    causes = group_by_cause(
        [(jobs[3], "t", "no 1", 40), (jobs[2], "u", "gone", 30), (jobs[1], "t", "no 2", 50), (jobs[0], "t", "no 3", 10)]
    )
    assert [(cause.task, cause.line, cause.first_at, cause.last_at) for cause in causes] == [
        ("t", "no #", 10, 50),
        ("u", "gone", 30, 30),
    ]
    assert causes[0].jobs == [jobs[3], jobs[1], jobs[0]]
