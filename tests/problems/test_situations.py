"""Which situations raise an alert, and how an operator deals with one."""

import html
import re
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from functools import partial

import psycopg
import pytest
from starlette.testclient import TestClient

from relet import App
from relet.errors import NotFound, UsageError
from relet.job.job import NewJob
from relet.maintain.store_alerts import StoreWatch
from relet.operations.doctor.examine import check_problems, read_doctor_input
from relet.operations.problems.failure_groups import MAX_CAUSES_PER_TASK
from relet.rules.monitoring.health import HealthTally, Rules
from relet.runtime.events import silent
from relet.store.open import open_store
from relet.testing import relet_test
from relet.web.site import make_site
from tests.problems import blocked_loops, held_jobs, incidents, ordinary_week, situations, stated_waits
from tests.problems.services import ROUTING_KEY, bodies
from tests.problems.situations import HARMFUL, HARMLESS, BusyShop
from tests.store.beds import Bed
from tests.support.proxy import PostgresProxy
from tests.support.receiver import Receiver, status
from tests.support.units import HOUR, MINUTE, SECOND

sqlite_only = pytest.mark.parametrize("engine", ["file"])
SITUATIONS = HARMLESS | HARMFUL | ordinary_week.HARMLESS | ordinary_week.HARMFUL
SITUATIONS |= stated_waits.HARMLESS | stated_waits.HARMFUL | held_jobs.HARMLESS | held_jobs.HARMFUL
SITUATIONS |= blocked_loops.HARMLESS | blocked_loops.HARMFUL
POSTGRES_SITUATIONS = (*HARMLESS, *HARMFUL, *ordinary_week.ALSO_ON_POSTGRES, *stated_waits.ALSO_ON_POSTGRES)
POSTGRES_SITUATIONS += (*held_jobs.ALSO_ON_POSTGRES, *blocked_loops.HARMFUL)


@pytest.fixture
def shop(bed: Bed) -> Iterator[BusyShop]:
    with closing(BusyShop(bed)) as made:
        yield made


@pytest.fixture
def pager(shop: BusyShop) -> Iterator[Receiver]:
    with Receiver(status(202)) as receiver:
        shop.app.alerts.add("pagerduty", ROUTING_KEY, severity="warning", events_url=receiver.url)
        yield receiver


def severities(pager: Receiver) -> list[str]:
    return [event["payload"]["severity"] if "payload" in event else "resolved" for event in bodies(pager)]


@pytest.mark.parametrize(
    ("engine", "name"),
    [("file", name) for name in SITUATIONS]
    + [pytest.param("postgres", name, marks=pytest.mark.slow) for name in POSTGRES_SITUATIONS],
)
def test_harmless_situation_pages_nobody_and_harmful_one_alerts_and_recovers_once(
    shop: BusyShop, pager: Receiver, name: str
):
    play, alerts, says = SITUATIONS[name]
    repair = play(shop)
    if not alerts:
        assert bodies(pager) == []
        return
    shop.check_alerts(4, step_us=2 * MINUTE)
    assert severities(pager) == alerts.split(), bodies(pager)
    assert says in str(bodies(pager)[-1])

    assert repair
    repair()
    shop.check_alerts(3)

    assert severities(pager) == [*alerts.split(), "resolved"], bodies(pager)
    assert len({event["dedup_key"] for event in bodies(pager)}) == 1


@sqlite_only
@pytest.mark.parametrize(
    "name",
    [
        "three dead letters",
        "a backlog stays long",
        "most codes expire",
        "a forgotten routine",
        "a routine hangs",
        "a call blocks the loop",
        "a routine keeps snoozing",
        "jobs keep retrying later",
        *held_jobs.FORGOTTEN,
    ],
)
def test_doctor_shows_an_advisory_warning_as_a_note(shop: BusyShop, name: str):
    SITUATIONS[name].play(shop)
    findings = list(check_problems(read_doctor_input(shop.store, shop.app.settings, shop.clock)))
    assert shop.problems()[0].severity == "warning"
    assert {finding.level for finding in findings if finding.problem} == {"note"}


@sqlite_only
@pytest.mark.parametrize("name", stated_waits.SOON_HARMFUL)
def test_max_wait_alerts_sooner_than_alert_after(shop: BusyShop, pager: Receiver, name: str):
    SITUATIONS[name].play(shop)
    assert severities(pager) == ["critical"]


@pytest.mark.slow
def test_arrivals_are_estimated_from_a_sample_among_the_jobs_of_other_queues(shop: BusyShop):
    shop.enqueue(10)
    shop.advance(MINUTE)
    since_at = shop.store.now()
    for _ in range(3):
        shop.store.enqueue([NewJob(job_id, "work") for job_id in shop.ids.jobs(500)])
        shop.store.enqueue([NewJob(job_id, "work", "other") for job_id in shop.ids.jobs(200)])
    ranks = [late.rank for late in shop.store.insights.late_tasks("default", since_at - 1)][:1]
    estimate = partial(shop.store.insights.estimate_arrivals, "default", ranks, since_at)
    assert estimate(900) == 900
    assert estimate(5_000) == pytest.approx(1_500, rel=0.1)


@sqlite_only
def test_missing_worker_is_listed_at_once_and_alerts_after_the_setting(bed: Bed):
    with closing(BusyShop(bed, alert_after="20m")) as shop:
        shop.advance(MINUTE)
        died = shop.app.status().now
        situations.workers_are_gone(shop)
        for wait_us, alert in ((0, None), (19 * MINUTE, None), (MINUTE, "critical")):
            shop.advance(wait_us)
            assert [(one.severity, one.alert, one.since) for one in shop.problems()] == [("critical", alert, died)]


@sqlite_only
def test_task_that_breaks_a_second_after_a_success_becomes_critical(shop: BusyShop):
    shop.enqueue(1, "sync", 0)
    shop.work()
    shop.advance(SECOND)
    situations.service_is_down(shop)
    shop.play(3, shop.work)
    assert shop.problems() == []
    shop.play(1, shop.work)
    (problem,) = shop.problems()
    assert (problem.alert, problem.since) == ("critical", shop.app.status().now - timedelta(minutes=5))


@pytest.mark.slow
@sqlite_only
def test_task_with_many_causes_raises_a_limited_number_of_alerts(shop: BusyShop, pager: Receiver):
    for letter in "abcdefghij":
        shop.enqueue(1, "charge", f"unknown customer {letter}")
    shop.play(2, shop.work)
    assert severities(pager) == ["warning"] * (MAX_CAUSES_PER_TASK + 1)
    shop.check_alerts(6)
    assert severities(pager)[MAX_CAUSES_PER_TASK + 1 :] == ["critical"]


@pytest.mark.parametrize("some_succeed", [False, True])
def test_jobs_that_keep_pausing_their_queue_alert_only_if_none_succeeds(shop: BusyShop, pager: Receiver, some_succeed):
    shop.enqueue(3, "quote")
    for _ in range(6):
        if some_succeed:
            shop.add(priority=10)
        shop.app.queues["default"].resume()
        shop.play(1, shop.work)
        shop.advance(20 * SECOND)
    assert severities(pager) == ([] if some_succeed else ["warning"])


def test_status_in_the_harness_knows_that_a_task_still_succeeds():
    app = App("sqlite:///:memory:")

    @app.task(name="pay", retry=1)
    def pay(is_covered: bool) -> None:
        assert is_covered

    with relet_test(app) as t:
        for is_covered in (False, True) * 5:
            pay.enqueue(is_covered)
            t.play("2m")

        assert [one.severity for one in app.status().problems if one.kind == "jobs_failing"] == ["warning"]


def test_silence_holds_back_one_alert_until_it_ends_but_not_a_recovery(shop: BusyShop, pager: Receiver):
    repair = incidents.queue_is_paused(shop)
    shop.app.alerts.silence("queue_paused:mail", "Ann is on it", until="1h")
    incidents.job_dies(shop)
    shop.check_alerts(2, step_us=25 * MINUTE)
    assert severities(pager) == ["warning"]
    assert [shop.problems()[0].silence] == shop.app.alerts.silences()
    shop.check_alerts(2, step_us=25 * MINUTE)
    shop.app.alerts.silence("queue_paused:mail", "still", until="1h")
    shop.check_alerts(3)
    assert severities(pager) == ["warning", "critical"]
    repair()
    shop.check_alerts(2)
    assert severities(pager) == ["warning", "critical", "resolved"]


@sqlite_only
def test_silence_needs_a_listed_problem_a_reason_and_a_future_end(shop: BusyShop):
    incidents.queue_is_paused(shop)
    with pytest.raises(NotFound, match="Did you mean 'queue_paused:mail'"):
        shop.app.alerts.silence("queue_paused:mial", "known", until="1h")
    for reason, until in ((" ", "1h"), ("known", "2001-01-01T00:00:00Z")):
        with pytest.raises(UsageError):
            shop.app.alerts.silence("queue_paused:mail", reason, until=until)
    assert shop.app.alerts.silences() == []


@sqlite_only
@pytest.mark.slow
@pytest.mark.parametrize("name", ["slots hang", "no worker for one queue", "a forgotten limit", "a failed undo"])
def test_link_opens_a_page_that_shows_the_problem(shop: BusyShop, name: str):
    HARMFUL[name].play(shop)
    shop.advance(6 * MINUTE)
    with TestClient(make_site(shop.app, open_to_all=True).asgi) as site:
        assert HARMFUL[name].says in html.unescape(site.get(f"/admin/workers{shop.problems()[0].page}").text)


@sqlite_only
@pytest.mark.slow
def test_dashboard_asks_before_it_lifts_a_protection(shop: BusyShop):
    situations.budget_is_used_up(shop)
    incidents.breaker_opens(shop)
    before = shop.problems()
    with TestClient(make_site(shop.app, open_to_all=True).asgi) as site:
        csrf = re.findall(r'name="csrf" value="(.*?)"', site.get("/admin/workers").text)[0]
        for action, name, warning in (
            ("queues.resume", "ai", "relet budgets lift llm"),
            ("budgets.lift", "llm", "switches budget llm off"),
            ("breakers.close", "stripe", "even if the service is still failing"),
        ):
            assert warning in site.post(f"/admin/workers/do/{action}", data={"csrf": csrf, "name": name}).text
    assert shop.problems() == before


@sqlite_only
def test_teams_gets_an_adaptive_card_with_plain_text_and_a_link(shop: BusyShop):
    with Receiver(status(202)) as teams:
        shop.app.alerts.add("teams", teams.url, dashboard="https://jobs.example")
        situations.payments_fail(shop, 1)
        shop.check_alerts(1)
    (message,) = bodies(teams)
    (attachment,) = message["attachments"]
    assert (message["type"], attachment["contentType"]) == ("message", "application/vnd.microsoft.card.adaptive")
    headline, *_, link = attachment["content"]["body"][0]["items"]
    assert headline["inlines"][0]["text"] == "Warning: 1 job of charge failed permanently: ValueError: no API key"
    assert link["actions"][0]["url"].startswith("https://jobs.example/admin/workers/dead?cause=")


@sqlite_only
@pytest.mark.slow
def test_unreachable_store_alerts_the_channels_that_were_last_read(shop: BusyShop, pager: Receiver, pg_url: str):
    with PostgresProxy(pg_url) as down:
        down.refuse()
        is_up = True
        watch = StoreWatch(
            lambda: shop.bed.open() if is_up else open_store(down.url), shop.app.settings, shop.clock, silent
        )
        for state, minutes, sent in ((True, 1, 0), (False, 4, 0), (True, 1, 0), (False, 9, 1), (True, 3, 2)):
            is_up = state
            for _ in range(minutes):
                shop.advance(MINUTE)
                watch.check()
            assert severities(pager) == ["critical", "resolved"][:sent]


@sqlite_only
def test_store_that_refuses_writes_alerts_the_channels(shop: BusyShop, pager: Receiver):
    refusal = "create trigger refuse before update on relet_alert_channel begin select raise(fail, 'full'); end"
    watch = StoreWatch(shop.bed.open, shop.app.settings, shop.clock, silent)
    for statement, minutes, sent in (("select 1", 9, 0), (refusal, 9, 1), ("drop trigger refuse", 3, 2)):
        shop.bed.rows(statement)
        for _ in range(minutes):
            shop.advance(MINUTE)
            watch.check()
        assert severities(pager) == ["critical", "resolved"][:sent]
    assert "cannot write to the store" in str(bodies(pager)[0])
    assert shop.store.alert_channels()[0].is_due, "the check leaves the sending to others"


@sqlite_only
@pytest.mark.slow
def test_postgres_that_updates_rows_but_cannot_grow_a_file_alerts_the_channels(shop: BusyShop, migrated_pg_url: str):
    """A limit on temporary files stands in for the full disk. A server that forbids them altogether is healthy."""
    with Receiver(status(200)) as pager, psycopg.connect(migrated_pg_url, autocommit=True) as admin:
        with closing(App(settings=shop.app.settings.override({"url": migrated_pg_url}))) as app:
            app.alerts.add("slack", pager.url)
        watch = StoreWatch(lambda: open_store(migrated_pg_url), shop.app.settings, shop.clock, silent)
        for limit, minutes, sent in (("0", 7, 0), ("8kB", 8, 1), ("-1", 3, 2)):
            admin.execute(f"alter database \"{admin.info.dbname}\" set temp_file_limit = '{limit}'")
            for _ in range(minutes):
                shop.advance(MINUTE)
                watch.check()
            assert len(pager.received) == sent
        assert "cannot write to the store" in str(bodies(pager)[0])


@sqlite_only
def test_problem_that_harms_many_jobs_comes_before_smaller_ones_of_other_kinds(shop: BusyShop):
    shop.app.queues["default"].limit(max_wait="1m")
    shop.add("removed", queue="old")
    shop.advance(3 * 24 * HOUR)
    shop.enqueue(20)
    shop.advance(2 * MINUTE)
    assert [one.kind for one in shop.problems() if one.severity == "critical"] == ["backlog", "no_capable_worker"]


@sqlite_only
def test_current_failures_come_before_old_ones_and_the_most_frequent_first(shop: BusyShop):
    shop.enqueue(1, "charge", "old")
    shop.work()
    shop.advance(3 * 24 * HOUR)
    for error, count in (("rare", 1), ("frequent", 3)):
        shop.enqueue(count, "charge", error)
        shop.enqueue(1, "charge", "")
        shop.work()
        shop.advance(MINUTE)
    errors = [one.what.split()[-1] for one in shop.problems() if one.kind == "jobs_failing"]
    assert errors == ["frequent", "rare", "old"]


@pytest.mark.parametrize(("task", "is_named"), [("charge", True), ("work", False)])
def test_failing_worker_is_named_only_if_the_same_task_succeeds_elsewhere(shop: BusyShop, task: str, is_named: bool):
    shop.start_worker("broken")
    shop.store.evaluate_worker_health("broken", HealthTally(0, 9), Rules())
    shop.advance(6 * MINUTE)
    shop.enqueue(1, "charge")
    shop.enqueue(5, task, *[""] * is_named)
    shop.work()
    shop.enqueue(60, "export")  # These hide the task from the newest jobs.
    shop.work()
    (problem,) = (one for one in shop.problems() if one.kind == "worker_failing")
    assert problem.alert == ("warning" if is_named else None)
    assert problem.next.startswith("relet workers drain broken") == is_named
    with TestClient(make_site(shop.app, open_to_all=True).asgi) as site:
        page = site.get("/admin/workers/workers").text
    assert ("<code>relet workers drain broken</code>; then compare" in page) == is_named
