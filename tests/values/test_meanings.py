"""A value with only one sensible meaning has that effect."""

import pickle
from dataclasses import replace
from datetime import timedelta
from random import Random

import pytest
from msgspec import structs
from starlette.testclient import TestClient

from relet import App, Context, Flow, Limit, Retry, RetryLater, Snooze
from relet.formats.moment import unix_time
from relet.job.requirements import offers
from relet.operations.jobs import cancel_many
from relet.operations.python import run_operation
from relet.testing import Harness
from tests.support.units import HOUR, MINUTE, SECOND
from tests.values.plausible import SOON, member
from tests.work.flows.conftest import BedHarness


def fail() -> None:
    raise KeyError


def test_retry_true_is_the_default_policy_except_with_at_most_once(app: App, t: Harness):
    jobs = [app.task(name=str(once), retry=True, at_most_once=once)(fail).enqueue() for once in (False, True)]
    t.run_until_idle(skip_ahead=True)

    assert [len(job.attempts) for job in jobs] == [3, 1]


def test_retry_takes_text_from_the_environment(app: App, t: Harness):
    jobs = [app.task(name=text, retry=text)(fail).enqueue() for text in ("4", "0", "false", "true")]
    t.run_until_idle(skip_ahead=True)

    assert [len(job.attempts) for job in jobs] == [4, 1, 1, 3]


def test_first_wait_can_exceed_five_minutes(app: App, t: Harness):
    app.task(retry=Retry(first="1h", jitter=False), max_attempts=2)(fail).enqueue()

    assert [t.play("59m"), t.play("2m")] == [1, 1]


def test_only_an_omitted_cap_follows_first():
    slow = Retry(first="1h", jitter=False)
    policies = [pickle.loads(pickle.dumps(slow)), replace(slow, cap="5m"), replace(slow, first="1m")]

    assert [policy.wait_us(9, Random(0)) for policy in policies] == [HOUR, 5 * MINUTE, 5 * MINUTE]
    assert Retry().cap == "5m"
    assert Retry() == Retry(cap="5m")


def test_unix_time_ends_a_wait_at_its_moment(app: App, t: Harness):
    @app.task
    def postponed(snoozes: bool) -> None:
        if t.clock.now() < SOON * SECOND:
            raise Snooze(SOON) if snoozes else RetryLater(str(SOON))

    @app.task
    def waits(flow: Flow, sleeps: bool) -> None:
        flow.sleep(SOON) if sleeps else flow.wait_for("paid", timeout=SOON)

    jobs = [task.enqueue(choice) for task in (postponed, waits) for choice in (True, False)]
    t.play("9m")
    assert {job.state for job in jobs} == {"scheduled"}
    t.play("2m")
    assert {job.state for job in jobs} == {"succeeded"}


@pytest.mark.parametrize("paused", ["queue", "limit"])
def test_unix_time_ends_a_pause_at_its_moment(app: App, bed, paused: str):
    @app.task(limits=[Limit("github", concurrency=1)])
    def call(ctx: Context) -> None:
        (ctx.pause_queue if paused == "queue" else ctx.limits["github"].pause)(SOON)

    with BedHarness(app, bed) as t:
        call.enqueue()
        t.run_until_idle()
        call.enqueue()
        t.advance("9m")
        assert t.run_until_idle() == 0
        t.advance("2m")
        assert t.run_until_idle() == 1


def test_filter_takes_a_unix_time_but_a_timedelta_stays_a_duration(app: App, t: Harness):
    task = app.task(fail)
    task.enqueue()
    t.advance("1h")
    task.enqueue()

    assert app.jobs.cancel(since=timedelta(seconds=SOON), dry_run=True) == 2
    assert app.jobs.cancel(since=SOON) == 1


def test_numbers_that_mean_forever_are_never_unix_times():
    assert [unix_time(seconds, seconds * SECOND) for seconds in (60, 10**9, 2**31 - 1, 2**31)] == [None] * 4
    assert unix_time(3_000_000_000, SOON * SECOND) is None
    assert unix_time(3_000_000_000, 2_999_999_000 * SECOND) == 3_000_000_000 * SECOND


def test_upsert_replaces_an_unreadable_schedule_without_catching_up(app: App, t: Harness):
    call = app.task(retry=1)(fail).call()
    app.schedules.upsert("report", call, every="1h", catchup=10)
    stored = t._store.insights.schedule("report").definition
    t._store.put_schedule(structs.replace(stored, enabled=1, standby=1.0), "0.7.0")
    t.advance("5h30m")
    assert t.fire() == []

    app.schedules.upsert("report", call, every="1h", catchup=10, enabled=1)

    assert [t.play("1m"), t.play("1h")] == [0, 1]


def test_schedule_stays_off_unless_enabled_is_true(app: App, t: Harness):
    call = app.task(fail).call()
    for enabled in (0, None, "", "false", 1):
        app.schedules.upsert(repr(enabled), call, every="1h", enabled=enabled)

    assert t.fire() == ["1"]


def test_continuous_false_as_text_is_accepted_beside_idle(app: App):
    app.routine(continuous="false", idle="5s")(fail)

    assert app._declared_schedules["fail"].mode == "triggered"


def test_options_of_the_caller_are_not_changed(app: App, t: Harness):
    options = {"max_attempts": 5.0}
    app.schedules.upsert_by_name("report", "elsewhere", {}, options=options, every="1h")

    assert type(options["max_attempts"]) is float
    assert t.fire() == ["report"]


def test_enum_offer_also_meets_the_requirement_that_an_earlier_release_stored():
    assert offers({"gpu": member("a100")}) == {"gpu=a100", "gpu=Choice.MEMBER"}


def test_webhook_takes_one_name_for_a_list(app: App, t: Harness):
    app.webhooks.add("https://example.com/hook", "job.dead", name="ops", queues="mail", tasks="send")

    info = app.webhooks["ops"].info()
    assert [*info.queues, *info.tasks] == ["mail", "send"]


def test_dashboard_stays_closed_if_its_flag_is_the_text_false(app: App, t: Harness):
    def status(flag: str) -> int:
        with TestClient(app.dashboard(open_to_all=flag, hosts=["testserver"])) as client:
            return client.get("/api/v1/queues").status_code

    assert [status("false"), status("true")] == [401, 200]


def test_request_with_empty_tags_is_refused_only_if_it_would_select_all_jobs(app: App, t: Harness):
    app.enqueue_by_name("mail", {})
    app.enqueue_by_name("bill", {})
    with TestClient(app.dashboard(open_to_all=True, hosts=["testserver"])) as client:
        for path, action in (("jobs/cancel", {"dry_run": True}), ("bulk", {"verb": "cancel"})):
            for others in ({}, {"all": True}, {"args": []}):
                answer = client.post(f"/api/v1/{path}", json={"tags": [], **action, **others})
                assert (answer.status_code, "tags is empty" in answer.text) == (400, True)
        assert client.post("/api/v1/jobs/cancel", json={"tags": [], "task": "mail"}).json()["done"] == 1
        assert client.post("/api/v1/bulk", json={"tags": [], "task": "bill", "verb": "cancel"}).json()["done"] == 1
    assert run_operation(app, cancel_many, ids=[app.enqueue_by_name("mail", {}).id], tags=[]).matched == 1
