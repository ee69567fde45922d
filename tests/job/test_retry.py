"""Whether a failed job is retried, and after what delay."""

from __future__ import annotations

import random
from typing import Any

import pytest

from relet.clock import MS, SECOND, Rng
from relet.errors import DefinitionError, UsageError
from relet.job.error_matching import verdict_in
from relet.job.outcome import Cancel, Reject, RetryLater, Snooze
from relet.job.settlement import Retry
from relet.rules.limits.breaker import Breaker

MINUTE = 60 * SECOND


class Declined(Exception): ...


class Passing(Declined): ...


def caused(error: BaseException, cause: BaseException) -> BaseException:
    """Set the error's cause, as `raise error from cause` does."""
    error.__cause__ = cause
    return error


def group(*errors: Exception) -> ExceptionGroup[Exception]:
    return ExceptionGroup("unhandled errors in a TaskGroup", list(errors))


# ── Which errors are retried
NEVER = Retry(give_up_on=(Declined,))
ONLY = Retry(on=(OSError,))
BOTH = Retry(on=(OSError, Declined), give_up_on=(Passing, ConnectionError))

WHETHER: list[tuple[str, Retry, BaseException, bool]] = [
    ("anything by default", Retry(), ValueError(), True),
    ("but what no program catches", Retry(), KeyboardInterrupt(), False),
    ("what is named never is", NEVER, Declined(), False),
    ("nor a subclass", NEVER, Passing(), False),
    ("another error is", NEVER, OSError(), True),
    ("only what is named is", ONLY, OSError(), True),
    ("with its subclasses", ONLY, ConnectionError(), True),
    ("and nothing else", ONLY, ValueError(), False),
    ("of both lists the second wins", BOTH, ConnectionError(), False),
    ("in each of its parts", BOTH, Passing(), False),
    ("and leaves the rest", BOTH, Declined(), True),
    ("a group is what is in it", NEVER, group(Declined()), False),
    ("one of them is enough to give up", NEVER, group(OSError(), Declined()), False),
    ("however deep", NEVER, group(OSError(), group(group(Passing()))), False),
    ("a group of others is tried again", NEVER, group(OSError(), ValueError()), True),
    ("all of them have to be named", ONLY, group(OSError(), ConnectionError()), True),
    ("not some", ONLY, group(OSError(), ValueError()), False),
    ("a group may be named itself", Retry(on=(ExceptionGroup,)), group(ValueError()), True),
    (
        "what it gives up on wins there, too",
        Retry(on=(ExceptionGroup,), give_up_on=(Declined,)),
        group(Declined()),
        False,
    ),
    ("an error stands for its cause", NEVER, caused(RuntimeError(), Declined()), False),
    ("and for the cause of that", NEVER, caused(RuntimeError(), caused(ValueError(), Declined())), False),
    ("also to be tried again", ONLY, caused(RuntimeError(), OSError()), True),
    ("also within a group", ONLY, group(caused(RuntimeError(), OSError())), True),  # type: ignore[arg-type]
    ("also for a group", NEVER, caused(RuntimeError(), group(Declined())), False),
    ("unless it is named itself", BOTH, caused(OSError(), Passing()), True),
    ("a cause that nobody names says nothing", NEVER, caused(RuntimeError(), OSError()), True),
]


@pytest.mark.parametrize(("claim", "retry", "error", "again"), WHETHER, ids=[claim for claim, *_ in WHETHER])
def test_exception_classes_listed_in_the_retry_policy_decide_whether_an_error_is_retried(
    claim: str, retry: Retry, error: BaseException, again: bool
) -> None:
    assert retry.retries(error) is again


def test_error_raised_while_handling_a_non_retryable_error_is_still_retried() -> None:
    error = RuntimeError()
    error.__context__ = Declined()
    assert NEVER.retries(error)


def test_retry_check_terminates_on_cyclic_exception_chain() -> None:
    error = RuntimeError()
    assert NEVER.retries(caused(error, caused(ValueError(), error)))


# ── Delays
def waits(retry: Retry, count: int = 5, rng: Any = None) -> list[float]:
    """Return the delay in seconds after each of the first `count` failed attempts."""
    return [retry.wait_us(failed, rng or Rng(0)) / SECOND for failed in range(1, count + 1)]


@pytest.mark.parametrize(
    ("retry", "seconds"),
    [
        (Retry(jitter=False), [1, 2, 4, 8, 16]),
        (Retry(jitter=False, first="10s", cap="1m"), [10, 20, 40, 60, 60]),
        (Retry(jitter=False, backoff="linear", first=2), [2, 4, 6, 8, 10]),
        (Retry(jitter=False, backoff="linear", first=2, cap=5), [2, 4, 5, 5, 5]),
        (Retry(backoff="fixed", first=3), [3, 3, 3, 3, 3]),
        (Retry(backoff="fixed", first="10m"), [600, 600, 600, 600, 600]),
        (Retry(backoff=["1s", "1m", 7]), [1, 60, 7, 7, 7]),
        (Retry(backoff=lambda failed: failed * 100), [100, 200, 300, 400, 500]),
    ],
)
def test_retry_delays_follow_the_backoff_policy(retry: Retry, seconds: list[float]) -> None:
    assert waits(retry) == seconds


def test_default_maximum_delay_is_five_minutes() -> None:
    assert Retry(jitter=False).wait_us(1_000, Rng(0)) == 5 * MINUTE


class Edge(random.Random):
    """A random generator that always draws the lowest or the highest number."""

    def __init__(self, highest: bool) -> None:
        super().__init__()
        self.highest = highest

    def randint(self, a: int, b: int) -> int:
        return b if self.highest else a


@pytest.mark.parametrize("backoff", ["exp", "linear"])
def test_jitter_shortens_delay_by_at_most_half(backoff: Any) -> None:
    exact = waits(Retry(backoff=backoff, first=4, cap=10, jitter=False))
    retry = Retry(backoff=backoff, first=4, cap=10)
    assert waits(retry, rng=Edge(highest=False)) == exact
    assert waits(retry, rng=Edge(highest=True)) == [wait / 2 for wait in exact]


def test_explicit_list_of_delays_gets_no_jitter() -> None:
    for retry in (Retry(backoff="fixed"), Retry(backoff=[1]), Retry(backoff=lambda _: 1)):
        assert retry.wait_us(1, Edge(highest=True)) == SECOND


def test_retry_delay_may_be_shorter_than_a_second() -> None:
    assert Retry(first="10ms", jitter=False).wait_us(2, Rng(0)) == 20 * MS


@pytest.mark.parametrize(
    "given", [{"max": 0}, {"backoff": "exponential"}, {"backoff": []}, {"first": "soon"}, {"backoff": ["1s", "later"]}]
)
def test_invalid_retry_policy_is_refused(given: dict[str, Any]) -> None:
    with pytest.raises((DefinitionError, UsageError)):
        Retry(**given)


# ── Breakers and control exceptions match errors by the same rule
COUNTS: list[tuple[str, Breaker, BaseException, bool]] = [
    ("any error", Breaker(), OSError(), True),
    ("one that is ignored does not", Breaker(ignore=(Declined,)), Passing(), False),
    ("only these do", Breaker(only=(OSError,)), ValueError(), False),
    ("inside a group, too", Breaker(only=(OSError,)), group(OSError()), True),
    ("one of them is enough", Breaker(ignore=(Declined,)), group(Declined(), OSError()), True),
    ("also where the others are unknown", Breaker(only=(OSError,)), group(ValueError(), OSError()), True),
    ("a group of ignored ones does not", Breaker(ignore=(Declined,)), group(Declined(), Passing()), False),
    ("nor one of unknown ones", Breaker(only=(OSError,)), group(ValueError(), KeyError()), False),
    ("nor what was raised from an ignored one", Breaker(ignore=(Declined,)), caused(ValueError(), Declined()), False),
]


@pytest.mark.parametrize(("claim", "breaker", "error", "counted"), COUNTS, ids=[claim for claim, *_ in COUNTS])
def test_circuit_breaker_counts_only_the_errors_that_it_is_configured_to_count(
    claim: str, breaker: Breaker, error: BaseException, counted: bool
) -> None:
    assert breaker.counts(error) is counted


def test_most_severe_exception_in_a_group_decides_the_job_outcome() -> None:
    """From most to least severe: Reject, Cancel, RetryLater, Snooze."""
    soon, late, once, stop, never = Snooze(1), Snooze(60), RetryLater(5), Cancel("no"), Reject("bad")
    for heard, others in (
        (soon, [ValueError()]),
        (late, [soon]),
        (once, [late]),
        (stop, [once, late]),
        (never, [stop, once, OSError()]),
    ):
        assert verdict_in(group(*others, heard)) is heard
        assert verdict_in(group(group(heard), *others)) is heard
        assert verdict_in(heard) is heard
    assert verdict_in(group(ValueError())) is None
    assert verdict_in(caused(ValueError(), never)) is None, "another error was put in its place"
