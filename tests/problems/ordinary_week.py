"""More situations for the table in `situations.py`: work that is late or lost, stopped routines, and quiet nights."""

from functools import partial
from typing import Any

from relet import Context, Flow, Reject, Retry, RetryLater, Snooze
from relet.job.job import Options
from relet.maintain.schedules import FireSchedules
from relet.rules.monitoring.run_stats import COLUMNS
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.runtime.events import silent
from relet.store.port.metrics import PendingStats
from relet.store.port.problems import MAX_STUCK_JOBS
from tests.problems.incidents import Repair
from tests.problems.situations import BusyShop, Situation, job_hangs
from tests.support.units import DAY, HOUR, MINUTE, SECOND

EXPIRES = Options(expires_us=10 * SECOND)


class TooManyRequests(Exception):
    """An error of an HTTP client, whose response has a `Retry-After` header."""

    status_code = 429

    def __init__(self) -> None:
        self.headers = {"Retry-After": "900"}
        self.response = self


def declare(shop: BusyShop, name: str, function: Any, **options: Any) -> None:
    """Deploy one more task."""
    shop.app.task(name=name, **options)(function)
    old = shop.worker.session_id
    shop.restart_worker()
    shop.stop_worker(old)


def fails_while_broken(shop: BusyShop, name: str, error: Exception, **options: Any) -> None:
    def fail(always_succeeds: bool = False) -> None:
        if name in shop.broken and not always_succeeds:
            raise error

    shop.broken.add(name)
    declare(shop, name, fail, **options)


def run_some(shop: BusyShop, count: int, task: str = "work") -> None:
    for _ in range(count):
        shop.finish(shop.begin(task))


def keep(shop: BusyShop, minutes: int, every: int, *actions: Any) -> None:
    """Do these things every few minutes, also after this call has played its minutes."""
    shop.meanwhile = list(actions)
    shop.check_alerts(minutes // every, step_us=every * MINUTE)


def catch_up(shop: BusyShop) -> None:
    shop.meanwhile = []
    shop.work()


def backlog_changes(shop: BusyShop, first: int, arrive: int, leave: int, minutes: int = 80) -> Repair:
    shop.enqueue(first)
    keep(shop, minutes, 10, partial(shop.enqueue, arrive), partial(run_some, shop, leave))
    return partial(catch_up, shop)


def urgent_jobs_come_first(shop: BusyShop, task: str, minutes: int = 80) -> Repair:
    shop.add(task)
    keep(shop, minutes, 10, partial(shop.add, priority=10), partial(run_some, shop, 1))
    return partial(catch_up, shop)


def mail_waits_behind_a_backfill(shop: BusyShop) -> Repair:
    shop.enqueue(1_100)
    shop.add("export")
    keep(shop, 80, 10, partial(run_some, shop, 1))
    return lambda: (shop.meanwhile.clear(), shop.app.jobs.cancel(task="work"), shop.work())


def tenant_has_a_backlog(shop: BusyShop, arrive: int) -> Repair:
    def mail(tenant: str) -> None: ...

    declare(shop, "mail", mail, fair_by="{tenant}")
    shop.enqueue(25, "mail", "big")
    arrivals = (partial(shop.enqueue, arrive, "mail", "big"), partial(shop.enqueue, 1, "mail", "small"))
    keep(shop, 80, 20, *arrivals, partial(run_some, shop, 3, "mail"))
    return partial(catch_up, shop)


def batches_outgrow_the_workers(shop: BusyShop) -> Repair:
    for _ in range(2):
        shop.enqueue(30)
        keep(shop, 180, 20, partial(run_some, shop, 1))
    return partial(catch_up, shop)


def runs_become_slower(shop: BusyShop) -> Repair:
    def run_one(seconds: int) -> None:
        """Record a run of no duration, and one of this duration."""
        run_some(shop, 1)
        row = dict.fromkeys(COLUMNS, 0) | {"run_us": seconds * SECOND, "run_13": 1}
        shop.store.add_run_stats(PendingStats({("default", "work"): [row[column] for column in COLUMNS]}, {}))

    shop.enqueue(10)
    for _ in range(10):
        run_one(6)
    shop.advance(2 * HOUR)
    keep(shop, 200, 10, partial(shop.enqueue, 5), partial(run_one, 60))
    return partial(catch_up, shop)


def nightly_report_takes_two_hours(shop: BusyShop) -> None:
    for night in range(4):
        shop.add()
        claim = shop.begin()
        if night < 3:
            shop.advance(2 * HOUR)
        else:
            shop.check_alerts(4, step_us=30 * MINUTE)
        shop.finish(claim)
        row = dict.fromkeys(COLUMNS, 0) | {"run_us": 2 * HOUR, "run_16": 1, "run_max_us": 2 * HOUR}
        shop.store.add_run_stats(PendingStats({("default", "work"): [row[column] for column in COLUMNS]}, {}))


def backfill_is_enqueued_slowly(shop: BusyShop) -> None:
    keep(shop, 20, 10, partial(shop.enqueue, 30), partial(run_some, shop, 1))
    keep(shop, 80, 10, partial(run_some, shop, 1))


def backfill_drains_after_a_pause(shop: BusyShop) -> None:
    shop.app.queues["default"].pause("database upgrade", until="4h")
    keep(shop, 180, 30, partial(shop.enqueue, 10))
    shop.app.queues["default"].resume()
    run_some(shop, 1)
    keep(shop, 90, 10, shop.add, partial(run_some, shop, 2))


def backlog_grows_at_its_rate(shop: BusyShop) -> None:
    shop.app.queues["default"].limit(rate="6/hour")
    keep(shop, 100, 10, partial(shop.enqueue, 3), shop.work)


def backlog_grows_below_its_rate(shop: BusyShop) -> Repair:
    shop.app.queues["default"].limit(rate="100/min", concurrency=5)
    return backlog_changes(shop, 1, 10, 1)


def backlog_grows_at_its_concurrency(shop: BusyShop) -> None:
    shop.app.queues["default"].limit(concurrency=1)
    for _ in range(9):
        shop.enqueue(3, "export")
        claim = shop.begin("export")
        shop.advance(10 * MINUTE)
        shop.finish(claim)
        shop.check_alerts(1, step_us=SECOND)


def codes_expire(shop: BusyShop, expire: int, succeed: int, minutes: int = 8) -> Repair:
    def add_codes() -> None:
        for _ in range(expire):
            shop.add(options=EXPIRES)
        shop.enqueue(succeed)

    add_codes()
    keep(shop, minutes, 2, shop.work, add_codes)
    return lambda: keep(shop, 3, 1, shop.work, partial(shop.enqueue, 2), shop.work)


def codes_expire_during_a_pause(shop: BusyShop) -> None:
    shop.app.queues["default"].pause("database upgrade")
    keep(shop, 30, 5, partial(shop.add, options=EXPIRES))
    shop.app.queues["default"].resume()
    keep(shop, 12, 2, shop.work, shop.add)


def payments_keep_failing(shop: BusyShop, fail: int, succeed: int, error: Exception) -> Repair:
    fails_while_broken(shop, "pay", error, retry=1)
    keep(shop, 8, 2, partial(shop.enqueue, fail, "pay"), partial(shop.enqueue, succeed, "pay", True), shop.work)
    return lambda: shop.repair("pay", "pay")


def muted_cause_fails_most_payments(shop: BusyShop) -> Repair:
    shop.enqueue(1, "charge", "declined")
    shop.work()
    shop.store.mute(shop.app.dead.causes()[0].key, "ann", "")
    shop.enqueue(5, "charge")
    succeed = partial(shop.enqueue, 1, "charge", "")
    keep(shop, 8, 2, partial(shop.enqueue, 5, "charge", "declined"), shop.work, succeed, shop.work)
    return lambda: shop.repair("charge", "charge")


def old_dead_letter_meets_an_outage(shop: BusyShop) -> Repair:
    shop.enqueue(1, "charge", "missing 'CHF'")
    shop.play(2, shop.work)
    shop.advance(DAY)
    for error in (*["missing 'api_key'"] * 12, "missing 'SEK'", ""):
        shop.enqueue(1, "charge", error)
        shop.work()
    return lambda: shop.repair("charge", "charge")


def corrupt_files_are_rejected(shop: BusyShop) -> Repair:
    fails_while_broken(shop, "thumbnail", Reject("not an image"))
    shop.enqueue(6, "thumbnail")
    shop.work()
    return lambda: shop.app.dead.resolve_all(task="thumbnail")


def one_more_file_is_rejected_a_day_later(shop: BusyShop) -> Repair:
    repair = corrupt_files_are_rejected(shop)
    shop.check_alerts(2, step_us=12 * HOUR)
    shop.enqueue(1, "thumbnail")
    shop.work()
    return repair


def calls_keep_failing(shop: BusyShop, error: Exception, wait: str, minutes: int, succeed: int = 0) -> Repair:
    """Let five jobs fail every five minutes, or only once if `minutes` is 0."""
    fails_while_broken(shop, "call", error, retry=Retry(100, backoff="fixed", first=wait))
    arrivals = (partial(shop.enqueue, 5, "call"), shop.work, partial(shop.advance, SECOND))
    for action in arrivals:
        action()
    if minutes:
        keep(shop, minutes, 5, *arrivals, partial(shop.enqueue, succeed, "call", True), shop.work)
    return lambda: (shop.meanwhile.clear(), shop.app.jobs.cancel(task="call"))


def steps_keep_retrying_later(shop: BusyShop) -> Repair:
    def report(flow: Flow) -> None:
        flow.step(shop.app.tasks["call"].call())

    fails_while_broken(shop, "call", RetryLater("10m"), retry=100)
    declare(shop, "report", report)
    shop.enqueue(5, "report")
    keep(shop, 50, 10, shop.work)
    return lambda: shop.app.jobs.cancel(task="report")


def polling_hides_no_outage(shop: BusyShop) -> Repair:
    fails_while_broken(shop, "poll", RetryLater("20s"), retry=100)
    shop.enqueue(MAX_STUCK_JOBS, "poll")
    shop.work()
    shop.enqueue(5, "sync")
    keep(shop, 2, 1, partial(shop.store.promote, 2 * MAX_STUCK_JOBS), partial(shop.run, "sync"))
    return lambda: (shop.app.jobs.cancel(task="sync"), shop.meanwhile.append(partial(shop.run, "work")))


def brief_fault(shop: BusyShop, error: Exception, minutes: int, **options: Any) -> None:
    fails_while_broken(shop, "call", error, **options)
    shop.enqueue(6, "call")
    shop.work()
    keep(shop, minutes, 1, shop.work)
    shop.broken.discard("call")
    keep(shop, 18, 3, shop.work)
    assert shop.app.status().counts["succeeded"] == 6


def one_endpoint_is_down(shop: BusyShop) -> Repair:
    shop.enqueue(5, "sync")
    keep(shop, 2, 1, shop.work)
    return lambda: (shop.enqueue(1, "sync", 0), shop.work(), shop.app.jobs.cancel(task="sync"))


def long_imports(shop: BusyShop) -> Repair:
    shop.app.queues["default"].limit(concurrency=1)
    shop.enqueue(5)
    for _ in range(3):
        claim = shop.begin()
        shop.advance(8 * MINUTE)
        shop.finish(claim)
    last = shop.begin()
    return lambda: (shop.finish(last), shop.work())


def first_run_hangs(shop: BusyShop) -> Repair:
    repair = job_hangs(shop, successes=0)
    shop.check_alerts(11, step_us=5 * MINUTE)
    return repair


def jobs_poll(shop: BusyShop, signal: Exception) -> None:
    fails_while_broken(shop, "poll", signal, retry=100)
    shop.enqueue(5, "poll")
    keep(shop, 12, 2, shop.work)


def jobs_are_cancelled(shop: BusyShop) -> None:
    keep(shop, 12, 2, lambda: [shop.add()() for _ in range(3)], shop.work)


def flows_wait(shop: BusyShop, timeout: str) -> Repair:
    def approval(flow: Flow) -> None:
        if "approval" in shop.broken:
            assert flow.wait_for("approved", timeout=timeout), "not approved"

    shop.broken.add("approval")
    declare(shop, "approval", approval, retry=1)
    shop.enqueue(5, "approval")
    shop.work()
    keep(shop, 3 * 24 * 60, 24 * 60, shop.work)
    return lambda: shop.app.dead.resolve_all(task="approval")


def jobs_hang_until_their_timeout(shop: BusyShop) -> Repair:
    def fetch(ctx: Context) -> None:
        shop.advance(2 * SECOND)

    declare(shop, "fetch", fetch, timeout="1s", retry=Retry(max=100, first="30s", cap="30s"))
    shop.enqueue(5, "fetch")
    keep(shop, 2, 1, shop.work)
    return lambda: shop.app.jobs.cancel(task="fetch")


def schedule(shop: BusyShop, task: str, every: str, args: Any = None) -> Any:
    """Add a schedule, create its first job, and return a function that creates the due ones."""
    shop.app.schedules.upsert_by_name("billing", task, args or {}, every=every)
    fire = partial(FireSchedules(shop.ids, lambda *_, **__: None, silent).run, shop.store)
    fire()
    return fire


def routine_is_retried(shop: BusyShop) -> Repair:
    keep(shop, 80, 20, schedule(shop, "sync", "1h"), shop.work)
    return lambda: (shop.broken.discard("sync"), shop.advance(MINUTE), shop.work())


def routine_postpones_itself(shop: BusyShop, signal: Exception, minutes: int) -> Repair:
    fails_while_broken(shop, "poll", signal, retry=100)
    keep(shop, minutes, 10, schedule(shop, "poll", "10m"), shop.work)
    return lambda: (shop.broken.discard("poll"), shop.advance(MINUTE), shop.work())


def routine_is_retried_once(shop: BusyShop) -> None:
    fire = schedule(shop, "sync", "20s", {"failures": 1})
    keep(shop, 8, 1, fire, shop.work)


def routine_hangs(shop: BusyShop, successes: int, minutes: int) -> Repair:
    shop.enqueue(successes)
    shop.work()
    fire = schedule(shop, "work", "10m")
    claim = shop.begin()
    keep(shop, minutes, 10, fire)
    return lambda: (shop.finish(claim), shop.meanwhile.append(shop.work))


def routine_is_slower_than_its_interval(shop: BusyShop) -> None:
    fire = schedule(shop, "work", "5m")
    for _ in range(4):
        claim = shop.begin()
        keep(shop, 15, 5, fire)
        shop.finish(claim)
        shop.advance(5 * MINUTE)
        fire()


def routine_is_paused(shop: BusyShop, reason: str = "") -> Repair:
    schedule(shop, "work", "1d")
    shop.work()
    shop.app.schedules["billing"].pause(reason)
    shop.check_alerts(2, step_us=11 * HOUR)
    assert shop.problems() == []
    shop.check_alerts(2, step_us=2 * DAY)
    return shop.app.schedules["billing"].resume


def continuous_routine_fails(shop: BusyShop) -> Repair:
    shop.store.put_schedule(Schedule(name="feed", kind=ScheduleKind.SCHEDULE, mode=Mode.CONTINUOUS, task="post"), "ann")
    FireSchedules(shop.ids, lambda *_, **__: None, silent).run(shop.store)
    shop.work()
    shop.store.disable_schedule("feed", "relet", "its last run failed")
    return lambda: (shop.repair("post", "post"), shop.store.delete_schedule("feed"))


def schedule_has_a_removed_argument(shop: BusyShop) -> Repair:
    schedule(shop, "removed", "1d", {"dry_run": True})
    declare(shop, "removed", shop.app.tasks["work"].fn)
    keep(shop, 2, 1, shop.work)
    return lambda: shop.app.jobs.cancel(task="removed")


def beat_is_deployed(shop: BusyShop) -> None:
    for _ in range(3):
        shop.store.record_beat("proj")
        shop.check_alerts(5)


def beat_is_retired(shop: BusyShop) -> Repair:
    """Let the Beat of another application go on."""
    shop.store.record_beat("proj")
    keep(shop, 6, 1, partial(shop.store.record_beat, "other"))
    return partial(shop.app.alerts.forget_beat, "proj")


HARMLESS = {
    "Beat is deployed": Situation(beat_is_deployed),
    "six corrupt uploads": Situation(corrupt_files_are_rejected, "warning", "6 jobs of thumbnail"),
    "a retry after ten minutes": Situation(
        partial(brief_fault, error=OSError(), minutes=0, retry=Retry(3, first="10m", cap="10m", jitter=False))
    ),
    "a provider asks for 15 minutes": Situation(partial(brief_fault, error=TooManyRequests(), minutes=0)),
    "a partner is down for 90 s": Situation(partial(brief_fault, error=ConnectionError(), minutes=1)),
    # This cannot be told from an outage.
    "one endpoint is down at night": Situation(one_endpoint_is_down, "critical", "5 jobs of sync"),
    "imports of eight minutes": Situation(long_imports, "warning", "1 running job of work"),
    "polling with Snooze": Situation(partial(jobs_poll, signal=Snooze("1m"))),
    "polling with RetryLater": Situation(partial(jobs_poll, signal=RetryLater("1m"))),
    "a burst of 429s": Situation(partial(brief_fault, error=RetryLater("2m"), minutes=10, retry=20)),
    "one more corrupt upload a day later": Situation(one_more_file_is_rejected_a_day_later, "warning", "of thumbnail"),
    "a third of the cards are declined": Situation(
        partial(payments_keep_failing, fail=1, succeed=2, error=Reject("declined")), "warning", "declined"
    ),
    "half of the calls are retried": Situation(
        partial(calls_keep_failing, error=OSError(), wait="1h", minutes=30, succeed=5)
    ),
    "polling that often succeeds": Situation(
        partial(calls_keep_failing, error=RetryLater("5m"), wait="1h", minutes=40, succeed=1)
    ),
    "a routine snoozes for a while": Situation(partial(routine_postpones_itself, signal=Snooze("1m"), minutes=50)),
    "cancellations": Situation(jobs_are_cancelled),
    "a short wait behind urgent jobs": Situation(partial(urgent_jobs_come_first, task="export", minutes=50)),
    "flows wait for three days": Situation(partial(flows_wait, timeout="7d")),
    "a routine is slower than its interval": Situation(routine_is_slower_than_its_interval),
    "a nightly report takes its usual two hours": Situation(nightly_report_takes_two_hours),
    "a backfill shrinks": Situation(partial(backlog_changes, first=40, arrive=1, leave=2)),
    "a tenant's backfill shrinks": Situation(partial(tenant_has_a_backlog, arrive=0)),
    "a backfill is enqueued slowly": Situation(backfill_is_enqueued_slowly),
    "a backlog drains after a pause": Situation(backfill_drains_after_a_pause),
    "a backlog grows at its rate": Situation(backlog_grows_at_its_rate),
    "a backlog grows at its concurrency": Situation(backlog_grows_at_its_concurrency),
    "a few codes expire": Situation(partial(codes_expire, expire=1, succeed=2, minutes=16)),
    "codes expire during a pause": Situation(codes_expire_during_a_pause),
    "most failures are muted": Situation(muted_cause_fails_most_payments, "warning", "5 jobs of charge"),
    "a routine is retried once": Situation(routine_is_retried_once),
    "a routine is paused with a reason": Situation(partial(routine_is_paused, reason="until the audit")),
}
HARMFUL = {
    "Beat is retired": Situation(beat_is_retired, "critical", "Beat of proj has stopped"),
    "ten jobs arrive for each that runs": Situation(
        partial(backlog_changes, first=1, arrive=10, leave=1), "warning", "the backlog is not shrinking"
    ),
    "priorities starve a task": Situation(partial(urgent_jobs_come_first, task="export"), "warning", "jobs of export"),
    "an old dead letter and a new outage": Situation(
        old_dead_letter_meets_an_outage, "warning warning", "permanently: ValueError: missing 'api_key'"
    ),
    "every code expires": Situation(partial(codes_expire, expire=2, succeed=0), "critical", "100% of its jobs"),
    "a routine fails at every try": Situation(routine_is_retried, "warning", "skipped 1 due time"),
    "a routine keeps retrying later": Situation(
        partial(routine_postpones_itself, signal=RetryLater("1m"), minutes=30), "warning", "is being retried"
    ),
    "a routine keeps snoozing": Situation(
        partial(routine_postpones_itself, signal=Snooze("1m"), minutes=70), "warning", "has been snoozing"
    ),
    "jobs keep retrying later": Situation(
        partial(calls_keep_failing, error=RetryLater("5m"), wait="1h", minutes=35), "warning", "none has succeeded"
    ),
    "steps keep retrying later": Situation(steps_keep_retrying_later, "warning", "5 jobs of report"),
    "an outage among many polling jobs": Situation(polling_hides_no_outage, "critical", "5 jobs of sync"),
    "most calls are retried": Situation(
        partial(calls_keep_failing, error=OSError(), wait="1h", minutes=20, succeed=1), "warning", "83% of its runs"
    ),
    "the first retry is in six hours": Situation(
        partial(calls_keep_failing, error=KeyError("id"), wait="6h", minutes=0), "warning", "5 jobs of call"
    ),
    "batches outgrow the workers": Situation(batches_outgrow_the_workers, "warning", "not shrinking"),
    "a forgotten routine": Situation(routine_is_paused, "warning", "without a reason"),
    "jobs hang until their timeout": Situation(jobs_hang_until_their_timeout, "critical", "5 jobs of fetch"),
    "an event never comes": Situation(partial(flows_wait, timeout="60h"), "warning critical", "5 jobs of approval"),
    "a continuous routine fails": Situation(continuous_routine_fails, "warning", "feed"),
    "a schedule has a removed argument": Situation(schedule_has_a_removed_argument, "critical", "newer code"),
    "nine in ten payments die": Situation(
        partial(payments_keep_failing, fail=9, succeed=1, error=KeyError("api_key")), "warning critical", "90% of its"
    ),
    "a routine hangs": Situation(partial(routine_hangs, successes=3, minutes=20), "warning", "skipped 2 due times"),
    "a routine's first run hangs": Situation(partial(routine_hangs, successes=0, minutes=70), "warning", "skipped 7"),
    "a task's first run hangs": Situation(first_run_hangs, "warning critical", "1 running job of work"),
    "runs become slower": Situation(runs_become_slower, "warning critical", "now takes 30s, against"),
    "a backlog stays long for hours": Situation(
        partial(backlog_changes, first=30, arrive=2, leave=2, minutes=240), "warning", "not shrinking"
    ),
    "a backlog stays long": Situation(
        partial(backlog_changes, first=15, arrive=1, leave=1), "warning", "not shrinking"
    ),
    "a tenant's backlog grows": Situation(partial(tenant_has_a_backlog, arrive=4), "warning", "not shrinking"),
    "a backlog grows below its limits": Situation(backlog_grows_below_its_rate, "warning", "not shrinking"),
    "a task starves its own low priority": Situation(
        partial(urgent_jobs_come_first, task="work"), "warning", "not shrinking"
    ),
    "a task waits behind a backfill": Situation(mail_waits_behind_a_backfill, "warning", "jobs of export"),
    "most codes expire": Situation(partial(codes_expire, expire=2, succeed=1), "warning", "67% of its jobs"),
    "half of the payments die": Situation(
        partial(payments_keep_failing, fail=2, succeed=2, error=KeyError("api_key")), "warning", "jobs of pay"
    ),
    "every upload is rejected": Situation(
        partial(payments_keep_failing, fail=2, succeed=0, error=Reject("no image")), "warning critical", "no image"
    ),
}
ALSO_ON_POSTGRES = (
    "Beat is retired",
    "six corrupt uploads",
    "a tenant's backfill shrinks",
    "a backlog drains after a pause",
    "a backlog grows at its concurrency",
    "a backlog stays long",
    "priorities starve a task",
    "most codes expire",
    "a forgotten routine",
    "a routine hangs",
    "a routine keeps snoozing",
    "steps keep retrying later",
    "most calls are retried",
    "the first retry is in six hours",
    "batches outgrow the workers",
)
"""These use every statement that the situations need. The others differ only in what Python makes of the rows."""
