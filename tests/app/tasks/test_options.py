"""Test that task and call options still apply on later attempts, as time passes, and after a manual retry."""

import inspect
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from msgspec.structs import asdict

from relet import App, Retry, RetryLater, Snooze, State, current
from relet.app.tasks.options import CallSpec, apply_call_options
from relet.app.tasks.task import build_job
from relet.errors import DefinitionError
from relet.job.job import Options
from relet.testing import Harness, relet_test
from tests.work.flows.conftest import BedHarness, flows_postgres

__all__ = ["flows_postgres"]


@pytest.fixture
def t(request: pytest.FixtureRequest) -> Iterator[Harness]:
    app = App("sqlite:///:memory:")
    if getattr(request, "param", "sqlite") == "sqlite":
        with relet_test(app) as harness:
            yield harness
        return
    bed = request.getfixturevalue("flows_postgres")
    bed.empty()
    with closing(bed), BedHarness(app, bed) as harness:
        yield harness


both_engines = pytest.mark.parametrize("t", ["sqlite", "postgres"], indirect=True)
"""Marks tests that depend on the store's clock or claim count, so that they run on both engines."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("given", "called", "error", "runs"),
    [
        ({}, {}, ConnectionRefusedError("restarting"), 10),
        ({}, {}, KeyError("a mistake"), 3),
        ({}, {"max_attempts": 2}, ConnectionRefusedError("restarting"), 2),
        ({"retry": 1}, {}, ConnectionRefusedError("restarting"), 1),
        ({"retry": Retry(2, outage=4)}, {}, ConnectionRefusedError("restarting"), 4),
        ({"retry": Retry(5, outage=4)}, {}, ConnectionRefusedError("restarting"), 5),
    ],
    ids=["outage", "other error", "call limit", "single attempt", "outage limit", "higher limit wins"],
)
def test_connection_errors_get_more_attempts_than_other_errors(
    t: Harness, given: Any, called: Any, error: Exception, runs: int
) -> None:
    @t.app.task(**given)
    def call() -> None:
        raise error

    job = call.options(**called).enqueue()
    began = t.clock.now()
    t.run_until_idle(skip_ahead=True)
    assert (job.state, len(job.attempts)) == (State.DEAD, runs)
    assert (t.clock.now() - began > 4 * 60_000_000) is (runs > 1 and isinstance(error, ConnectionError))


def test_explanation_never_shows_an_attempt_number_above_the_maximum(
    t: Harness,
) -> None:
    """Connection errors get more attempts than the task's limit."""

    @t.app.task()
    def call() -> None:
        raise ConnectionRefusedError("restarting")

    job = call.enqueue()
    t.run_until_idle()
    assert "attempt 2 of 4 (or of 10 if a service is down or busy)" in t.app.why(job.id)[0]
    t.play("20s")
    assert "of 3" not in t.app.why(job.id)[0]


BOUNDS = [("task", {"of_task": "1m"}), ("call", {"of_call": "1m"}), ("call wins", {"of_task": "1s", "of_call": "1m"})]


@pytest.mark.slow
@pytest.mark.parametrize("given", [given for _, given in BOUNDS], ids=[name for name, _ in BOUNDS])
@both_engines
def test_job_can_expire_before_its_first_attempt_but_not_between_retries(t: Harness, given: dict[str, str]) -> None:
    @t.app.task(retry=Retry(2, backoff="fixed", first="2m"), **_named("expires", given.get("of_task")))
    def flaky() -> int:
        if current().attempt == 1:
            raise OSError("not yet")
        return current().attempt

    call = flaky.options(expires=given.get("of_call"))
    soon = call.enqueue()
    t.advance("50s")
    t.run_until_idle()
    late = call.enqueue()
    t.advance("61s")
    t.run_until_idle()
    assert (soon.state, late.state) == (State.SCHEDULED, State.CANCELLED)
    t.advance("2m")
    t.run_until_idle()
    assert soon.result(0) == 2


@pytest.mark.slow
@pytest.mark.parametrize("given", [given for _, given in BOUNDS], ids=[name for name, _ in BOUNDS])
@both_engines
def test_job_is_not_retried_after_deadline(t: Harness, given: dict[str, str]) -> None:
    runs = list[int]()

    @t.app.task(retry=Retry(5, backoff="fixed", first="40s"), **_named("deadline", given.get("of_task")))
    def fails() -> None:
        runs.append(current().attempt)
        raise OSError("no")

    job = fails.options(deadline=given.get("of_call")).enqueue()
    t.play("5m")
    assert runs == [1, 2]
    assert (job.state, t.app.dead.get(job.id).reason) == (State.DEAD, "deadline")


@pytest.mark.parametrize(
    ("timeout", "deadline", "seconds", "ended"),
    [
        ("10s", "1m", 11, "timeout"),
        ("1m", "10s", 11, "deadline"),
        ("1m", "2m", 50, "success"),
        ("1m", None, 61, "timeout"),
    ],
)
def test_attempt_is_ended_by_its_timeout_or_by_the_job_deadline_whichever_comes_first(
    t: Harness, timeout: str, deadline: str | None, seconds: int, ended: str
) -> None:
    @t.app.task(retry=1, timeout=timeout, **_named("deadline", deadline))
    def slow() -> None:
        t.clock.advance(seconds * 1_000_000)

    job = slow.enqueue()
    t.run_until_idle()
    assert [(attempt.outcome, attempt.took.total_seconds()) for attempt in job.attempts] == [(ended, seconds)]


def test_each_attempt_gets_full_timeout(t: Harness) -> None:
    @t.app.task(retry=Retry(3, first=1), timeout="1m")
    def slow() -> int:
        t.clock.advance(40_000_000)
        if current().attempt < 3:
            raise OSError("not yet")
        return current().attempt

    job = slow.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert job.result(0) == 3


@pytest.mark.parametrize("how", ["task", "call"])
def test_manually_retried_job_runs_despite_past_deadline_and_expiry(t: Harness, how: str) -> None:
    bounds = {"deadline": "1m", "expires": "30s"}

    @t.app.task(retry=1, **(bounds if how == "task" else {}))
    def fixed_later() -> str:
        if t.clock.now() < opened_at:
            raise OSError("no")
        return "done"

    opened_at = t.clock.now() + 3_600_000_000
    job = fixed_later.options(**(bounds if how == "call" else {})).enqueue()
    t.run_until_idle()
    assert job.state is State.DEAD
    t.advance("2h")
    t.app.dead.retry(job.id)
    t.run_until_idle()
    assert (job.state, job.result(0)) == (State.SUCCEEDED, "done")


@pytest.mark.parametrize("how", ["task", "call"])
@pytest.mark.parametrize("bound", ["deadline", "expires"])
def test_job_that_an_operator_postpones_beyond_its_deadline_or_expiry_still_runs(
    t: Harness, how: str, bound: str
) -> None:
    @t.app.task(retry=1, **({bound: "1m"} if how == "task" else {}))
    def works() -> str:
        return "done"

    call = works.options(**({bound: "1m"} if how == "call" else {}))
    postponed, left = call.enqueue(), call.options(delay="30s").enqueue()
    t.app.jobs.snooze(postponed.id, "2h")
    t.app.jobs.snooze(left.id, "40s")
    t.advance("3h")
    t.run_until_idle()
    assert (postponed.state, left.state.ended, left.state is State.SUCCEEDED) == (State.SUCCEEDED, True, False)


def test_attempt_limit_set_at_enqueue_time_still_applies_after_a_manual_retry(t: Harness) -> None:
    runs = list[str]()

    @t.app.task(retry=Retry(2, backoff="fixed", first=1))
    def fails(name: str) -> None:
        runs.append(name)
        raise OSError("no")

    more, fewer = fails.options(max_attempts=3).enqueue("more"), fails.options(max_attempts=1).enqueue("fewer")
    fails.enqueue("as the task says")
    for _ in range(2):
        t.run_until_idle(skip_ahead=True)
        assert sorted(runs) == [*["as the task says"] * 2, "fewer", *["more"] * 3]
        runs.clear()
        for job in t.app.dead.list():
            t.app.dead.retry(job.id)
    assert (more.state, fewer.state) == (State.READY, State.READY)


def test_task_can_pass_an_exception_as_the_reason_for_snoozing_its_job(t: Harness) -> None:
    @t.app.task
    def asks() -> None:
        raise Snooze("10s", OSError("busy"))  # type: ignore[arg-type]  # users write this

    job = asks.enqueue()
    t.run_until_idle()
    assert (job.state, job.attempts[0].error) == (State.SCHEDULED, "busy")


def test_incorrectly_initialized_snooze_subclass_fails_the_job(t: Harness) -> None:
    class Busy(Snooze):
        def __init__(self) -> None: ...

    @t.app.task(retry=1)
    def asks() -> None:
        raise Busy

    job = asks.enqueue()
    t.run_until_idle()
    assert "'Busy' object has no attribute" in t.app.dead.get(job.id).error


def test_explicit_retry_uses_up_an_attempt_but_snoozing_does_not(t: Harness) -> None:
    seen = list[tuple[int, int]]()
    began = t.clock.now()

    @t.app.task(retry=Retry(2, backoff="fixed", first="1h"))
    def asks() -> None:
        seen.append((current().attempt, (t.clock.now() - began) // 1_000_000))
        if len(seen) < 4:
            raise Snooze("10s")
        raise RetryLater("1m")

    job = asks.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert seen == [(1, 0), (1, 10), (1, 20), (1, 30), (2, 90)]
    assert (job.state, t.app.dead.get(job.id).reason) == (State.DEAD, "attempts")


def test_setting_more_options_on_a_task_keeps_the_options_that_were_set_before(t: Harness) -> None:
    @t.app.task(unique="{n}", fair_by="{n}", requires={"gpu": "yes"})
    def works(n: int) -> None: ...

    parent = works.options(unique=False).enqueue(0)
    configured = works.options(
        queue="slow",
        priority="high",
        delay="5m",
        unique="mine:{n}",
        debounce="7m",
        expires="1h",
        deadline="2h",
        timeout="3m",
        max_attempts=4,
        tags={"a": "1"},
        requires={"cpu": "big"},
        fair_by="tenant:{n}",
        notify="https://example.com/done",
        after=parent,
        on_dep_failure="run",
    )
    one = configured._new_job(bytes(16), (1,), {})
    assert one == configured.options()._new_job(bytes(16), (1,), {})
    more = configured.options(tags={"b": "2"})._new_job(bytes(16), (1,), {})
    assert more.options.tags == {"a": "1", "b": "2"}
    assert (one.queue, one.priority, one.delay_us, one.debounce_us) == ("slow", 2, 300_000_000, 420_000_000)
    assert (one.options.timeout_us, one.options.expires_us, one.options.deadline_us) == (
        180_000_000,
        3_600_000_000,
        7_200_000_000,
    )
    assert (one.options.unique, one.options.fair, one.options.notify) == (
        "mine:1",
        "tenant:1",
        "https://example.com/done",
    )
    assert (one.needs, one.options.max_attempts, [edge.when.value for edge in one.after]) == (
        ("cpu=big",),
        4,
        ["end"],
    )
    conn = object()
    assert works.options(tx=conn).options(queue="slow")._tx is conn
    plain = works.options(unique=False, fair_by=False)._new_job(bytes(16), (1,), {})
    assert (plain.options.unique, plain.options.fair) == (None, None)


@pytest.mark.parametrize("given", [{"memory": "1GB"}, {"cpu": "1m"}, {"max_crashes": 0}])
def test_declaring_a_task_with_an_unenforceable_resource_limit_fails(t: Harness, given: dict[str, Any]) -> None:
    with pytest.raises(DefinitionError):
        t.app.task(name="bad", **given)(lambda: None)


def _options_with_every_field_set() -> Options:
    """Return `Options` in which no field has its default. A field that is added later gets a marker value too."""
    values: dict[str, Any] = {field: f"marker of {field}" for field in Options.__struct_fields__}
    # These fields are compared or merged, so they need values of their real types.
    values |= {"expires_us": 1_000_000, "deadline_us": 2_000_000, "tags": {"team": "billing"}}
    return Options(**values)


def test_setting_one_enqueue_option_leaves_all_other_job_options_unchanged() -> None:
    before = _options_with_every_field_set()

    after = apply_call_options(CallSpec(job_options=before), "charge", inspect.Signature(), {"max_attempts": 7})

    assert asdict(after.job_options) == asdict(before) | {"max_attempts": 7}


def test_computing_the_unique_key_leaves_unrelated_job_options_unchanged(t: Harness) -> None:
    @t.app.task(unique="order:{order_id}")
    def charge(order_id: int) -> None: ...

    before = _options_with_every_field_set()

    job = build_job(
        bytes(16), charge.name, charge._spec, CallSpec(job_options=before), "{}", lambda: {"order_id": 7}, str, 1024
    )

    # The unique key and the limits always come from the templates, and this task has only the first.
    assert asdict(job.options) == asdict(before) | {"unique": "order:7", "gates": ()}


def _named(name: str, value: str | None) -> dict[str, str]:
    return {} if value is None else {name: value}
