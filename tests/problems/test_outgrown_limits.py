"""A backlog that keeps outgrowing a limit warns, and the advice for a `max_wait` does not promote a flood."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from relet.job.job import Options
from relet.operations.doctor.examine import check_problems, read_doctor_input
from relet.operations.problems import growth
from tests.problems.held_jobs import PROVIDER
from tests.problems.situations import BusyShop
from tests.problems.stated_waits import declare_queue
from tests.store.beds import Bed
from tests.support.units import HOUR, MINUTE

STEP_US = 15 * MINUTE
KINDS = ("shared rate", "shared concurrency", "keyed rate", "keyed concurrency", "queue rate", "queue concurrency")


class Mailer(BusyShop):
    """A shop whose limit lets one job start in each step of a quarter hour."""

    def limit(self, kind: str, rate: str = "1/14m") -> None:
        scope, self.rule = kind.split()
        self.options = Options(gates=() if scope == "queue" else (("provider", "acme" * (scope == "keyed"), 1),))
        rule: dict[str, Any] = {"rate": rate} if self.rule == "rate" else {"concurrency": 1}
        (self.app.queues["default"].limit if scope == "queue" else self.app.limits["provider"].set)(**rule)

    def send(self, count: int, task: str = "export", **fields: Any) -> None:
        for _ in range(count):
            self.add(task, **{"options": self.options, **fields})

    def steps(self, count: int, arrive: int, every: int = 1, **fields: Any) -> list[str]:
        """Play these steps, with arrivals in some of them. Return the severities of the alerts after each."""
        alerts: list[str] = []
        for step in range(count):
            self.send(0 if step % every else arrive, **fields)
            for action in self.meanwhile:
                action()
            claim = self.work() if self.rule == "rate" else self.begin("export")
            self.store.count_ends(1_000)
            alerts.append(" ".join(one.alert for one in self.problems() if one.alert))
            self.advance(STEP_US)
            if claim:
                self.finish(claim)
        return alerts


@pytest.fixture
def shop(bed: Bed) -> Iterator[Mailer]:
    with closing(Mailer(bed)) as made:
        yield made


@pytest.mark.parametrize("kind", KINDS)
def test_growing_backlog_warns_steadily_once_jobs_have_waited_two_hours_and_stops_when_it_shrinks(shop: Mailer, kind):
    shop.limit(kind)
    alerts = shop.steps(32, arrive=3)
    assert set(alerts[:11]) == {""}
    assert set(alerts[13:]) == {"warning"}
    shop.steps(5, arrive=0)
    assert set(shop.steps(3, arrive=0)) == {""}


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "holder"), [("shared rate", "limit provider"), ("queue rate", "the queue's limit")])
def test_warning_names_the_limit_and_is_a_note_for_the_doctor(shop: Mailer, kind: str, holder: str):
    shop.limit(kind)
    shop.steps(16, arrive=3)
    shop.work()
    findings = check_problems(read_doctor_input(shop.store, shop.app.settings, shop.clock))
    (finding,) = (finding for finding in findings if finding.problem)
    assert finding.level == "note"
    assert f"behind {holder}" in finding.found
    assert "raise the limit" in finding.next


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_backfill_that_shrinks_or_stays_level_or_gets_one_more_batch_is_quiet(shop: Mailer, kind: str):
    shop.limit(kind)
    shop.send(40)
    assert set(shop.steps(14, arrive=1, every=2) + shop.steps(8, arrive=1) + shop.steps(8, arrive=30, every=8)) == {""}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "task", "gates"),
    [("shared concurrency", "work", ()), ("shared rate", "export", ()), ("keyed rate", "export", ("a", "b", "c"))],
)
def test_jobs_that_do_not_wait_do_not_hide_the_growth(shop: Mailer, kind: str, task: str, gates: tuple[str, ...]):
    def run_others() -> None:
        for options in [Options(gates=(("provider", key, 1),)) for key in gates] or [Options()] * 3:
            shop.add(task, options=options)
        shop.run("work")

    shop.limit(kind)
    shop.meanwhile = [run_others]
    assert shop.steps(16, arrive=3)[-1] == "warning"


@pytest.mark.slow
def test_backfills_of_other_tasks_and_queues_count_as_one_shrinking_backlog(shop: Mailer):
    shop.limit("shared rate")
    shop.send(14, "work", queue="news")
    shop.send(14, queue="digests")
    assert set(shop.steps(24, arrive=1, every=2)) == {""}
    assert shop.steps(12, arrive=6)[-1] == "warning"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["shared rate", "queue rate"])
@pytest.mark.parametrize(("every", "alert"), [(4, ""), (1, "warning")])
def test_daily_rate_is_judged_by_its_whole_day(shop: Mailer, kind: str, every: int, alert: str):
    shop.limit(kind, "48/day")
    shop.send(60)
    assert shop.steps(16, arrive=1, every=every)[-1] == alert


@pytest.mark.slow
@pytest.mark.parametrize("paused", ["queue", "limit", "key"])
def test_planned_pause_and_the_catching_up_after_it_are_quiet(shop: Mailer, paused: str):
    shop.limit("keyed rate" if paused == "key" else "shared rate", "2/14m")
    target = shop.app.queues["default"] if paused == "queue" else shop.app.limits["provider"]
    key: dict[str, Any] = {"key": "acme"} if paused == "key" else {}
    target.pause(until="230m", **key)
    assert set(shop.steps(26, arrive=1)) <= {"", "info"}


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "alert"), [("shared rate", ""), ("queue rate", ""), ("keyed rate", "warning")])
def test_max_wait_replaces_the_warning_for_the_limits_that_it_covers(shop: Mailer, kind: str, alert: str):
    declare_queue(shop, max_wait="1d")
    shop.limit(kind)
    assert set(shop.steps(16, arrive=3)) == {"", alert}


@pytest.mark.slow
@pytest.mark.parametrize(("arrive", "alert"), [(2, ""), (12, "warning")])
def test_busy_limit_is_judged_by_a_part_of_each_period(shop: Mailer, monkeypatch, arrive: int, alert: str):
    monkeypatch.setattr(growth, "MAX_ARRIVALS", 10)
    shop.limit("shared rate", "4/14m")
    shop.send(80)
    assert shop.steps(16, arrive)[-1] == alert


@pytest.mark.parametrize("queue_of_resets", ["resets", "news"])
def test_advice_for_a_limit_promotes_only_the_few_jobs_behind_a_flood(shop: Mailer, queue_of_resets: str):
    for name in {"news", queue_of_resets}:
        declare_queue(shop, name, max_wait="5m")
    shop.limit("shared rate", "1/day")
    shop.send(20, "work", queue="news")
    shop.work()
    shop.advance(MINUTE)
    shop.add("export", queue=queue_of_resets, options=PROVIDER)
    shop.work()
    shop.advance(HOUR)
    advice = {one.key: one.next for one in shop.problems()}
    assert "priority" not in advice["backlog:news"]
    assert ("give export a higher priority than work" in str(advice)) == (queue_of_resets == "resets")


def test_advice_for_busy_workers_does_not_promote_the_flood(shop: Mailer):
    declare_queue(shop, max_wait="1m")
    shop.enqueue(20)
    shop.add("export", priority=10)
    shop.advance(2 * MINUTE)
    shop.begin("export")
    (problem,) = shop.problems()
    assert "give work its own queue" in problem.next
    assert "priority" not in problem.next
