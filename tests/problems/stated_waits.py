"""More situations for the table in `situations.py`: queues that say how long jobs may wait, or that count calls."""

from functools import partial
from typing import Any

from relet.maintain.declarations import declare
from relet.rules.monitoring.run_stats import COLUMNS
from relet.store.port.metrics import PendingStats
from tests.problems.incidents import Repair
from tests.problems.ordinary_week import backlog_changes, catch_up, keep, run_some
from tests.problems.situations import BusyShop, Situation
from tests.support.units import HOUR, MINUTE, SECOND


def declare_queue(shop: BusyShop, name: str = "default", **options: Any) -> None:
    shop.app.queue(name, **options)
    declare(shop.store, shop.app, shop.app.settings)


def backlog_grows(shop: BusyShop, **options: Any) -> Repair:
    declare_queue(shop, **options)
    return backlog_changes(shop, 1, 10, 1, minutes=80)


def resets_are_slow(shop: BusyShop, minutes: int) -> Repair:
    """Let a backlog shrink, which is no problem without a `max_wait`."""
    declare_queue(shop, max_wait="150s")
    shop.enqueue(30)
    keep(shop, minutes, 1, partial(run_some, shop, 1))
    return partial(catch_up, shop)


def resets_have_no_worker(shop: BusyShop) -> Repair:
    declare_queue(shop, max_wait="1m")
    shop.stop_worker()
    cancel = shop.add()
    shop.check_alerts(3)
    return lambda: (cancel(), shop.restart_worker())


def resets_are_paused(shop: BusyShop, **pause: Any) -> Repair:
    declare_queue(shop, max_wait="1m")
    shop.app.queues["default"].pause(**pause)
    shop.add()
    shop.check_alerts(3)
    return lambda: (shop.app.queues["default"].resume(), shop.work())


def planned_pause_ends(shop: BusyShop, **pause: Any) -> None:
    resets_are_paused(shop, **pause)
    shop.app.queues["default"].resume()
    shop.check_alerts(1, step_us=30 * SECOND)
    shop.play(2, shop.work)


def short_pauses_slow_a_queue(shop: BusyShop, minutes: int, **options: Any) -> Repair:
    def pause_briefly() -> None:
        shop.app.queues["default"].pause(until="10s")
        shop.advance(10 * SECOND)

    declare_queue(shop, **options)
    keep(shop, minutes, 10, partial(shop.enqueue, 5), partial(run_some, shop, 1), pause_briefly)
    return partial(catch_up, shop)


def short_pause_follows_a_planned_one(shop: BusyShop) -> None:
    declare_queue(shop, max_wait="10m")
    shop.app.queues["default"].pause(until="2h")
    shop.add()
    shop.add("quote")
    shop.advance(2 * HOUR)
    shop.finish(shop.begin("quote"))  # It pauses the queue for 90 seconds.
    shop.broken.clear()
    shop.check_alerts(4)
    shop.play(2, shop.work)


def resets_run_much_longer(shop: BusyShop) -> Repair:
    def record_runs(count: int, seconds: int) -> None:
        row = dict.fromkeys(COLUMNS, 0) | {"run_us": count * seconds * SECOND, "run_13": count}
        shop.store.add_run_stats(PendingStats({("default", "work"): [row[column] for column in COLUMNS]}, {}))

    declare_queue(shop, max_wait="1m")
    record_runs(1_000, 1)
    shop.advance(10 * MINUTE)
    shop.enqueue(20)
    keep(shop, 3, 1, partial(run_some, shop, 1), partial(record_runs, 1, 60))
    return partial(catch_up, shop)


def exports_wait_behind_other_queues(shop: BusyShop) -> None:
    declare_queue(shop, "exports", max_wait="1d")
    shop.add(queue="exports")
    for _ in range(4):
        shop.add("export")
        claim = shop.begin("export")
        shop.check_alerts(1, step_us=3 * MINUTE)
        shop.finish(claim)


def no_worker_has_the_task(shop: BusyShop) -> Repair:
    declare_queue(shop, max_wait="1m")
    cancel = shop.add("removed")
    shop.check_alerts(3)
    return cancel


def calls_fall_behind(shop: BusyShop, rate: str) -> Repair:
    """Make one call of ten jobs in ten minutes, while four times as many arrive."""

    @shop.app.chunk_task(name="embed", size=10)
    def embed(rows: list[int]) -> None: ...

    def call() -> None:
        for run, outcome in list(shop.worker.run_all(shop.worker.fill_chunk(shop.begin("embed"), 10))):
            shop.worker.settle(run, outcome)

    declare_queue(shop, rate=rate, counts="calls")
    old = shop.worker.session_id
    shop.restart_worker()
    shop.stop_worker(old)
    keep(shop, 120, 10, partial(shop.enqueue, 40, "embed", 1), call)
    return lambda: (shop.meanwhile.clear(), shop.app.jobs.cancel(task="embed"))


HARMLESS = {
    "a backlog grows within its max_wait": Situation(partial(backlog_grows, max_wait="1d")),
    "a short wait within the max_wait": Situation(partial(resets_are_slow, minutes=2)),
    "a pause with a reason outlasts the max_wait": Situation(partial(planned_pause_ends, reason="migration")),
    "a pause with an end outlasts the max_wait": Situation(partial(planned_pause_ends, until="1h")),
    "a short pause follows a planned one": Situation(short_pause_follows_a_planned_one),
    "exports wait behind other queues": Situation(exports_wait_behind_other_queues),
}
SOON_HARMFUL = {
    "jobs wait past the max_wait": Situation(partial(resets_are_slow, minutes=4), "critical", "max_wait is 2m30s"),
    "a max_wait and no worker": Situation(resets_have_no_worker, "critical", "max_wait is 1m"),
    "a max_wait and a forgotten pause": Situation(resets_are_paused, "critical", "is paused by"),
    "a max_wait and an unknown task": Situation(no_worker_has_the_task, "critical", "has this task"),
}
"""These alert before `alert_after` has passed."""
HARMFUL = SOON_HARMFUL | {
    "a max_wait and slower runs": Situation(resets_run_much_longer, "critical", "now takes 30s, against 1s"),
    "a max_wait and short pauses": Situation(
        partial(short_pauses_slow_a_queue, minutes=60, max_wait="30m"), "critical", "max_wait is 30m"
    ),
    "a backlog and short pauses": Situation(
        partial(short_pauses_slow_a_queue, minutes=110), "warning", "not shrinking"
    ),
    "calls stay below their rate": Situation(partial(calls_fall_behind, rate="40/hour"), "warning", "not shrinking"),
}
ALSO_ON_POSTGRES = ("jobs wait past the max_wait", "a max_wait and short pauses", "a short pause follows a planned one")
