"""Jobs that are due but held back are shown with their number, their wait and their cause."""

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet.cli import main
from relet.job.job import NewJob, Options
from relet.records.formatting import to_epoch_us
from relet.rules.monitoring.health import Rules
from relet.web.metrics import metrics
from relet.web.site import make_site
from tests.problems import held_jobs, incidents
from tests.problems.held_jobs import PROVIDER
from tests.problems.situations import BANK, ORDERED, BusyShop
from tests.store.beds import Bed
from tests.support.units import HOUR, MINUTE

BASE = "/admin/workers"
sqlite_only = pytest.mark.parametrize("engine", ["file"])


@pytest.fixture
def shop(bed: Bed) -> Iterator[BusyShop]:
    with closing(BusyShop(bed)) as made:
        for name in ("provider", "bank"):
            made.app.limits[name].set(rate="1/hour")
        yield made


def add(shop: BusyShop, count: int, **fields: Any) -> None:
    shop.store.enqueue([NewJob(job_id, "work", **fields) for job_id in shop.ids.jobs(count)])
    shop.store.resolve_dependencies(1_000)


def held(shop: BusyShop, queue: str = "default", cap: int = 1_000) -> list[tuple[str, str, int, int]]:
    """Return the cause, its name, the number of jobs and the minutes for which the oldest has been held."""
    rows = shop.store.insights.queue(queue, cap).held
    assert rows == next(row.held for row in shop.store.insights.queues(cap) if row.name == queue)
    return [(row.cause, row.name, row.jobs, round((shop.store.now() - row.since) / MINUTE)) for row in rows]


def queue_is_at_its_limit(shop: BusyShop) -> None:
    shop.app.queues["default"].limit(concurrency=1)
    add(shop, 3)
    shop.begin()


def customers_are_paused(shop: BusyShop) -> None:
    for customer in ("globex", "initech"):
        shop.app.customers.hold(customer, reason="unpaid")
        add(shop, 1, options=Options(fair=customer))
    shop.work()


def breaker_is_open(shop: BusyShop, name: str) -> None:
    incidents.breaker_opens(shop, name)
    add(shop, 2)


CAUSES: dict[str, tuple[Callable[[BusyShop], object], str, str]] = {
    "shared limit": (lambda shop: add(shop, 3, options=PROVIDER), "shared_limit", "provider"),
    "keyed limit": (lambda shop: add(shop, 3, options=BANK), "keyed_limit", "bank"),
    "order key": (lambda shop: add(shop, 3, options=ORDERED), "order_key", ""),
    "schedule": (lambda shop: add(shop, 3, options=Options(gates=(("block:a|b", "", 1),))), "schedule", ""),
    "pause": (lambda shop: (shop.app.queues["default"].pause(reason="upgrade"), add(shop, 2)), "queue_pause", ""),
    "queue limit": (queue_is_at_its_limit, "queue_limit", ""),
    "customers": (customers_are_paused, "customer", ""),
    "queue's breaker": (lambda shop: breaker_is_open(shop, "queue:default"), "breaker", "queue:default"),
    "task's breaker": (lambda shop: breaker_is_open(shop, "task:work"), "breaker", "task:work"),
}


@pytest.mark.parametrize("situation", CAUSES)
def test_held_jobs_are_shown_in_the_status_the_metrics_and_the_pages(shop: BusyShop, situation: str):
    arrange, cause, name = CAUSES[situation]
    arrange(shop)
    shop.advance(3 * MINUTE)

    assert held(shop) == [(cause, name, 2, 3)]
    (group,) = shop.app.status().queues[0].held
    assert to_epoch_us(group.since) == shop.store.insights.queue("default").held[0].since
    samples = {
        sample.name: round(sample.value / (60 if sample.name.endswith("seconds") else 1))
        for family in metrics(shop.store, Rules())
        for sample in family.samples
        if sample.labels == {"queue": "default", "cause": cause, "name": name}
    }
    assert samples == {"relet_queue_held_jobs": 2, "relet_queue_held_oldest_seconds": 3}
    with TestClient(make_site(shop.app, open_to_all=True).asgi) as client:
        for path in ("/", "/queues", "/queues/default"):
            cell = client.get(BASE + path).text.partition('class="held"')[2].partition("</td>")[0]
            assert f'href="{BASE}{group.page}"' in cell
        assert "2 jobs are held back" in client.get(f"{BASE}/").text
        assert client.get(BASE + group.page).status_code == 200


def test_one_job_in_the_middle_of_another_queues_backlog_is_found(shop: BusyShop):
    add(shop, 20, queue="news", options=PROVIDER)
    shop.advance(MINUTE)
    add(shop, 1, queue="resets", options=PROVIDER)
    shop.advance(2 * MINUTE)
    add(shop, 20, queue="news", options=PROVIDER)

    assert held(shop, "resets", cap=5) == [("shared_limit", "provider", 1, 2)]
    assert held(shop, "news", cap=5) == [("shared_limit", "provider", 5, 3)]
    assert shop.store.insights.queue("resets", 5).waiting == 1


def test_longest_wait_comes_first_and_jobs_that_are_not_due_are_left_out(shop: BusyShop):
    add(shop, 2, options=PROVIDER)
    shop.advance(MINUTE)
    add(shop, 2, options=ORDERED)
    add(shop, 1, options=ORDERED, delay_us=HOUR)
    add(shop, 1, options=PROVIDER, delay_us=HOUR)
    shop.advance(MINUTE)

    assert held(shop) == [("shared_limit", "provider", 1, 2), ("order_key", "", 1, 1)]


def test_wait_for_a_limit_counts_from_the_due_time_although_a_worker_saw_the_job_later(shop: BusyShop):
    add(shop, 1, options=PROVIDER)
    shop.add(options=PROVIDER)
    shop.advance(10 * MINUTE)
    shop.work()

    assert held(shop) == [("shared_limit", "provider", 1, 10)]


def test_jobs_that_a_breaker_postpones_are_held_since_it_opened(shop: BusyShop):
    add(shop, 2, delay_us=HOUR)
    shop.advance(10 * MINUTE)
    incidents.breaker_opens(shop, "stripe")
    shop.bed.rows("update relet.scheduled set breaker = 'stripe'")
    shop.advance(3 * MINUTE)

    assert held(shop) == [("breaker", "stripe", 2, 3)]


@sqlite_only
def test_status_names_the_cause_and_the_command_that_shows_it(shop: BusyShop, capsys: pytest.CaptureFixture[str]):
    add(shop, 3, options=PROVIDER)
    shop.app.limits["provider"].pause(reason="migration")

    assert main(["status", "--url", shop.bed.url]) == 0
    row = next(line for line in capsys.readouterr().out.splitlines() if "relet limits show provider" in line)
    assert row.split()[:5] == ["default", "limit", "provider", "(paused)", "2"]


@sqlite_only
@pytest.mark.parametrize(
    ("situation", "task"),
    [("resets wait behind a newsletter", "export"), ("a max_wait and a low queue limit", "work")],
)
def test_alert_names_the_late_task_and_advises_no_workers_against_a_limit(shop: BusyShop, situation: str, task: str):
    held_jobs.HARMFUL[situation].play(shop)

    (problem,) = shop.problems()
    assert problem.what.startswith(f"a job of {task} in queue")
    assert "raise the limit" in problem.next
    assert "worker" not in problem.next


@sqlite_only
def test_alert_names_the_tasks_that_keep_the_workers_busy(shop: BusyShop):
    held_jobs.declare_queue(shop, max_wait="1m")
    shop.add("export")
    shop.begin("export")
    shop.add("charge")
    shop.advance(2 * MINUTE)

    (problem,) = shop.problems()
    assert "a job of charge in queue default has waited for 2m while the workers run export" in problem.what
    assert problem.next.startswith("start more workers")
