"""More situations for the table in `situations.py`: jobs that a limit or a pause holds back, and burst workers."""

from collections.abc import Callable
from functools import partial
from typing import Any

from relet.job.job import After, Options
from relet.rules.retention import Retention
from tests.problems.incidents import Repair, breaker_opens
from tests.problems.ordinary_week import keep, schedule
from tests.problems.situations import BANK, ORDERED, BusyShop, Situation
from tests.problems.stated_waits import declare_queue
from tests.support.units import HOUR, MINUTE, SECOND

PROVIDER = Options(gates=(("provider", "", 1),))


def resets_wait_behind_news(shop: BusyShop, minutes: int = 6, max_wait: str = "5m", **fields: Any) -> Repair:
    declare_queue(shop, "resets", max_wait=max_wait)
    shop.app.limits["provider"].set(rate="1/hour")
    for _ in range(3):
        shop.add(queue="news", options=PROVIDER)
    shop.add("export", queue="resets", options=PROVIDER, **fields)
    shop.play(minutes, shop.work)
    return lambda: (shop.app.limits["provider"].set(rate="100/s"), shop.work())


def reset_waits_for_its_key(shop: BusyShop) -> None:
    declare_queue(shop, max_wait="1m")
    shop.app.limits["bank"].set(rate="1/hour")
    for options in (BANK, BANK, ORDERED):
        shop.add(options=options, delay_us=HOUR if options is ORDERED else 0)
    shop.add(options=ORDERED)
    shop.play(8, shop.work)
    assert {held.cause for held in shop.app.status().queues[0].held} == {"keyed_limit", "order_key"}


def reset_reaches_the_limit_late(shop: BusyShop, first_waits_for: str) -> None:
    """Let a job wait for half an hour for something else, and then for less than `max_wait` for the shared limit."""
    declare_queue(shop, max_wait="5m")
    shop.app.limits["provider"].set(rate="1/hour")
    shop.add(options=PROVIDER)
    if first_waits_for == "parent":
        parent = shop.app.tasks["work"].options(delay="30m").enqueue()
        shop.add(options=PROVIDER, after=(After(parent.id.bytes),))
    elif first_waits_for == "order key":
        shop.add(options=ORDERED, delay_us=30 * MINUTE)
        shop.add(options=Options(gates=PROVIDER.gates, order=ORDERED.order))
    else:
        shop.add(options=PROVIDER, delay_us=30 * MINUTE)
    keep(shop, 34, 2, shop.work)
    assert [held.cause for held in shop.app.status().queues[0].held] == ["shared_limit"]


def jobs_alternate_between_two_limits(shop: BusyShop, shared_rate: str, key_rate: str) -> Repair:
    declare_queue(shop, max_wait="5m")
    shop.app.limits["provider"].set(rate=shared_rate)
    shop.app.limits["bank"].set(concurrency=1, rate=key_rate)
    for _ in range(20):
        shop.add(options=Options(gates=(*BANK.gates, *PROVIDER.gates)))
    shop.play(8, shop.work)
    return lambda: shop.app.jobs.cancel(task="work")


def paused_queue_keeps_the_places(shop: BusyShop) -> Repair:
    declare_queue(shop, "resets", max_wait="5m")
    shop.app.limits["provider"].set(concurrency=1)
    shop.app.queues["news"].pause(until="8h")
    for queue in ("news", "news", "resets"):
        shop.add(queue=queue, options=PROVIDER)
    shop.play(6, shop.work)
    return lambda: (shop.app.queues["news"].resume(), shop.play(2, shop.work))


def provider_is_paused(shop: BusyShop, minutes: int, **pause: Any) -> Repair:
    declare_queue(shop, max_wait="5m")
    shop.app.limits["provider"].set(rate="1/min")
    shop.app.limits["provider"].pause(**pause)
    for _ in range(3):
        shop.add(options=PROVIDER)
    keep(shop, minutes, 5, shop.work)
    return lambda: (shop.app.limits["provider"].resume(), shop.app.limits["provider"].set(rate="100/s"), shop.work())


def planned_pause_of_the_provider_ends(shop: BusyShop, **pause: Any) -> None:
    provider_is_paused(shop, 30, **pause)
    shop.app.limits["provider"].resume()
    shop.play(8, shop.work)


def queue_limit_is_too_low(shop: BusyShop) -> Repair:
    declare_queue(shop, max_wait="5m", rate="1/hour")
    shop.enqueue(3)
    shop.play(6, shop.work)
    return lambda: shop.app.jobs.cancel(task="work")


def burst(shop: BusyShop, end_cause: str = "drained", is_burst: bool = True) -> None:
    shop.restart_worker()
    shop.work()
    shop.stop_worker()
    shop.advance(SECOND)
    shop.store.end_session(shop.start_worker("cron", retention=Retention(is_burst=is_burst)), end_cause)


def bursts_every_quarter_hour(shop: BusyShop, **fields: Any) -> None:
    declare_queue(shop, max_wait="30m")
    shop.app.limits["bank"].set(concurrency=10)
    shop.stop_worker()
    for _ in range(2):
        burst(shop)
        shop.add(**fields)
        keep(shop, 20, 5)


def bursts_fire_a_routine(shop: BusyShop) -> None:
    declare_queue(shop, max_wait="30m")
    schedule(shop, "work", "5m")
    shop.stop_worker()
    burst(shop)
    keep(shop, 20, 5)


def bursts_stop(shop: BusyShop, minutes: int, delay_us: int = 0, **last_exit: Any) -> Repair:
    declare_queue(shop, max_wait="30m")
    shop.stop_worker()
    burst(shop, **last_exit)
    shop.add(delay_us=delay_us)
    keep(shop, minutes, 5)
    return lambda: (shop.restart_worker(), shop.work(), shop.advance(16 * MINUTE))


def regular_worker_dies_after_a_burst(shop: BusyShop) -> Repair:
    declare_queue(shop, max_wait="1d")
    shop.stop_worker()
    burst(shop)
    killed = shop.start_worker("regular", lease_us=SECOND)
    shop.add()
    shop.advance(MINUTE)
    return lambda: (shop.stop_worker(killed), shop.restart_worker(), shop.work(), shop.advance(16 * MINUTE))


def pause(shop: BusyShop, what: str, **end: Any) -> Callable[[], object]:
    """Pause something with a reason, and add a job that it holds. Return the function that resumes it."""
    app = shop.app
    app.limits["bank"].set(concurrency=1)
    if what == "queue":
        app.queues["default"].pause(reason="deploy", **end)
        resume = app.queues["default"].resume
    elif what == "customer":
        app.customers.hold("globex", reason="deploy", **end)
        resume = partial(app.customers.resume, "globex")
    elif what == "breaker":
        breaker_opens(shop, "task:work")()
        app.breakers["task:work"].open(reason="deploy")
        resume = app.breakers["task:work"].close
    else:
        key = {"key": "acme"} if what == "key" else {}
        app.limits["bank"].pause(reason="deploy", **key, **end)
        resume = partial(app.limits["bank"].resume, **key)
    shop.add(options=Options(gates=BANK.gates, fair="globex"))
    return resume


def pause_lasts(shop: BusyShop, what: str, minutes: int, **end: Any) -> Repair:
    resume = pause(shop, what, **end)
    shop.store.resolve_dependencies(100)
    if what == "customer":
        shop.work()
    keep(shop, minutes, 10)
    return lambda: (resume(), shop.work())


def pause_holds_nothing(shop: BusyShop) -> None:
    shop.app.queues["default"].pause(reason="retired")
    shop.advance(3 * HOUR)
    shop.add()
    keep(shop, 50, 10)


PAUSES = ("queue", "limit", "key", "customer", "breaker")
HARMLESS = {
    "a short wait for a shared limit": Situation(partial(resets_wait_behind_news, minutes=4)),
    "a long wait for a shared limit within the max_wait": Situation(partial(resets_wait_behind_news, max_wait="1d")),
    "a key or an order key outlasts the max_wait": Situation(reset_waits_for_its_key),
    **{
        f"a job reaches a shared limit after its {what}": Situation(
            partial(reset_reaches_the_limit_late, first_waits_for=what)
        )
        for what in ("parent", "order key", "delay")
    },
    "a key holds jobs that also have a shared limit": Situation(
        partial(jobs_alternate_between_two_limits, shared_rate="2/min", key_rate="1/hour")
    ),
    "a limit's pause with a reason ends": Situation(partial(planned_pause_of_the_provider_ends, reason="migration")),
    "a limit's timed pause ends": Situation(partial(planned_pause_of_the_provider_ends, until="29m")),
    "bursts within the max_wait": Situation(bursts_every_quarter_hour),
    "bursts and a delayed job": Situation(partial(bursts_every_quarter_hour, delay_us=SECOND)),
    "bursts and a limited job": Situation(partial(bursts_every_quarter_hour, options=BANK)),
    "bursts and a routine": Situation(bursts_fire_a_routine),
    "a long pause has held no job for long": Situation(pause_holds_nothing),
    **{f"a {what} is paused for 50 minutes": Situation(partial(pause_lasts, what=what, minutes=50)) for what in PAUSES},
    **{
        f"a {what} is paused for a day with an end": Situation(partial(pause_lasts, what=what, minutes=90, until="1d"))
        for what in PAUSES[:-1]
    },
}
FORGOTTEN = {
    f"a {what} is forgotten with a reason": Situation(
        partial(pause_lasts, what=what, minutes=60), "warning", "it has no end, and has held jobs for 1h"
    )
    for what in PAUSES
}
HARMFUL = FORGOTTEN | {
    "resets wait behind a newsletter": Situation(resets_wait_behind_news, "critical", "behind limit provider"),
    "a max_wait and a forgotten limit": Situation(
        partial(provider_is_paused, minutes=10), "critical", "limit provider (paused)"
    ),
    "a max_wait and a low queue limit": Situation(queue_limit_is_too_low, "critical", "the queue's limit of 1/h"),
    "a shared limit holds jobs that also have a key": Situation(
        partial(jobs_alternate_between_two_limits, shared_rate="1/min", key_rate="100/s"),
        "critical",
        "behind limit provider",
    ),
    "a paused queue fills a shared limit": Situation(
        paused_queue_keeps_the_places, "critical", "behind limit provider"
    ),
    "a regular worker dies after a burst": Situation(regular_worker_dies_after_a_burst, "critical", "no worker"),
    "bursts stop": Situation(partial(bursts_stop, minutes=30), "critical", "max_wait is 30m"),
    "bursts stop before a delayed job": Situation(
        partial(bursts_stop, minutes=30, delay_us=SECOND), "critical", "jobs are due"
    ),
    "a burst worker is killed": Situation(
        partial(bursts_stop, minutes=0, end_cause="killed by SIGKILL"), "critical", "no worker"
    ),
    "a regular worker exits within the max_wait": Situation(
        partial(bursts_stop, minutes=0, is_burst=False), "critical", "no worker"
    ),
}
ALSO_ON_POSTGRES = (
    "resets wait behind a newsletter",
    "a job reaches a shared limit after its parent",
    "a job reaches a shared limit after its order key",
    "a limit's pause with a reason ends",
    "a shared limit holds jobs that also have a key",
    "bursts within the max_wait",
    "a key is forgotten with a reason",
)
