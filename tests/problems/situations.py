"""Situations that a team meets, played minute by minute. Harmless ones must page nobody, and harmful ones alert once."""

from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any, NamedTuple

from relet import Context, Flow, Retry, Snooze
from relet.job.job import Claim, Options
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.store.port.values import ClaimRequest, JobProgress, JobUpdates, Lane
from relet.testing.manual_worker import ManualWorker
from tests.problems import incidents
from tests.problems.incidents import LEASE_US, Repair, Shop
from tests.support.units import HOUR, MINUTE, SECOND

BANK = Options(gates=(("bank", "acme", 1),))
ORDERED = Options(order="account:7")


class BusyShop(Shop):
    """A shop with tasks that fail, retry, take long and spend money."""

    def _declare_tasks(self) -> None:
        super()._declare_tasks()
        self.broken |= {"charge", "sync"}
        self.meanwhile: list[Callable[[], object]] = []
        """What happens before each check for alerts."""

        @self.app.task(name="charge", retry=1)
        def charge(error: str = "no API key") -> None:
            if error and "charge" in self.broken:
                raise ValueError(error)

        @self.app.task(name="sync", retry=Retry(max=100, first="30s", cap="30s"))
        def sync(ctx: Context, failures: int = 100) -> None:
            if "sync" in self.broken and ctx.attempt <= failures:
                raise TimeoutError("no answer")

        @self.app.task(name="reserve", retry=Retry(max=8, first="30s", cap="30s"))
        def reserve() -> None:
            assert "sync" not in self.broken, "no stock"

        @self.app.task(name="book")
        def book(flow: Flow) -> None:
            flow.step(reserve.call())

        @self.app.task(name="quote")
        def quote(ctx: Context) -> None:
            if "sync" in self.broken:
                ctx.pause_queue(until="90s", reason="rate limited")
                raise Snooze("1s")

        @self.app.task(name="export", timeout="3h")
        def export() -> None: ...

        @self.app.task(name="ask", queue="ai")
        def ask(ctx: Context) -> None:
            ctx.cost("2")

    def check_alerts(self, steps: int, processes: int = 1, step_us: int = MINUTE) -> None:
        for _ in range(steps):
            self.advance(step_us)
            for action in self.meanwhile:
                action()
            super().check_alerts(1, processes, step_us=0)

    def enqueue(self, count: int, task: str = "work", *args: Any) -> None:
        self.app.enqueue_many(self.app.tasks[task].call(*args) for _ in range(count))

    def restart_worker(self) -> None:
        with closing(self.worker):
            self.worker = ManualWorker(self.bed.open, self.ids.session(), self.app.tasks, self.clock, LEASE_US, ())

    def begin(self, task: str = "work") -> Claim:
        self.store.resolve_dependencies(100)
        claim = self.worker.claim([task])
        assert claim
        return claim

    def finish(self, claim: Claim) -> None:
        self.worker.settle(*self.worker.run(claim))

    def work(self) -> None:
        """Do what a healthy worker does in a moment."""
        self.store.promote(1_000)
        self.store.resolve_dependencies(100)
        self.run(*self.app.tasks)
        self.store.count_ends(1_000)

    def play(self, minutes: int, *each_minute: Callable[[], object]) -> None:
        for _ in range(minutes):
            for action in each_minute:
                action()
            self.check_alerts(1)


def rolling_deploys(shop: BusyShop) -> None:
    for _ in range(2):
        old = shop.worker.session_id
        shop.restart_worker()
        shop.stop_worker(old)
        shop.play(2, shop.add, shop.work)


def cold_start(shop: BusyShop, seconds: int) -> None:
    shop.stop_worker()
    shop.advance(HOUR)
    shop.add()
    for _ in range(seconds // 15):
        shop.check_alerts(1, step_us=15 * SECOND)
    shop.restart_worker()
    shop.play(2, shop.work)


def burst_of_jobs(shop: BusyShop) -> None:
    shop.enqueue(3_000)
    shop.play(8, lambda: shop.finish(shop.begin()))


def restart_with_a_backlog(shop: BusyShop) -> None:
    shop.enqueue(2)
    shop.advance(HOUR)
    shop.finish(shop.begin())
    shop.stop_worker()
    shop.play(3)


def idle_without_workers(shop: BusyShop) -> None:
    shop.add(delay_us=HOUR)
    shop.stop_worker()
    shop.play(8)


def burst_workers(shop: BusyShop) -> None:
    shop.stop_worker()
    for _ in range(3):
        shop.play(3, shop.add)
        shop.restart_worker()
        shop.run("work")
        shop.stop_worker()


def task_is_deployed_before_its_workers(shop: BusyShop) -> None:
    shop.add("invoice")
    shop.play(2, shop.work)
    shop.app.task(name="invoice")(shop.app.tasks["work"].fn)
    shop.restart_worker()
    shop.play(6, shop.work)


def planned_pauses(shop: BusyShop) -> None:
    shop.app.queues["mail"].pause("database upgrade")
    shop.app.limits["bank"].set(concurrency=1)
    shop.app.limits["bank"].pause(reason="the bank is closed")
    shop.app.customers.hold("globex", reason="unpaid")
    shop.add(queue="mail")
    shop.add(options=BANK)
    shop.add(options=Options(fair="globex"))
    shop.play(8, shop.work)


def routine_is_removed(shop: BusyShop) -> Repair:
    rule = Recurrence.of(every="1m")
    routine = Schedule(name="gone", kind=ScheduleKind.ROUTINE, mode=Mode.SCHEDULED, task="gone", rule=rule)
    shop.store.put_schedule(routine, "code")
    cancel = shop.add("gone")
    shop.stop_worker()
    shop.start_worker("new", routines=())
    return lambda: (cancel(), shop.store.pause_schedule("gone", "ann", ""))


def backlog_drains_at_its_rate(shop: BusyShop, rate: str) -> None:
    shop.app.queues["default"].limit(rate=rate)
    shop.app.limits["bank"].set(rate=rate)
    for _ in range(12):
        shop.add()
        shop.add(queue="payments", options=BANK)
    shop.play(8, shop.work)
    assert shop.problems() == []


def one_job_in_twelve_is_retried(shop: BusyShop) -> None:
    shop.play(8, partial(shop.enqueue, 11, "sync", 0), partial(shop.enqueue, 1, "sync", 1), shop.work)
    incidents.queue_fails(shop)
    shop.play(2, shop.work)


def long_job_within_its_timeout(shop: BusyShop) -> None:
    shop.enqueue(2, "export")
    shop.begin("export")
    shop.advance(2 * HOUR)
    shop.play(2)
    assert shop.problems() == []


def only_worker_drains(shop: BusyShop) -> Repair:
    shop.enqueue(2, "export")
    shop.begin("export")
    shop.advance(HOUR)
    shop.store.request_worker_exit(shop.worker.session_id, "drain")
    return lambda: (shop.restart_worker(), shop.work())


def deploy_during_a_long_job(shop: BusyShop) -> None:
    start_next_worker = only_worker_drains(shop)
    shop.play(3)
    start_next_worker()
    shop.play(8)


def long_job_reports_progress(shop: BusyShop, minutes: int = 8) -> Repair:
    shop.enqueue(2)
    claim = shop.begin()
    updates = JobUpdates(progress=[JobProgress(claim.job_id, claim.epoch, 50, "")])
    shop.play(minutes, lambda: shop.store.turn(shop.worker.session_id, (), updates, None))
    return lambda: (shop.finish(claim), shop.work())


def jobs_wait_by_design(shop: BusyShop) -> None:
    work = shop.app.tasks["work"]
    work.options(after=[work.options(delay="1h", order="a").enqueue()]).enqueue()
    work.options(order="a").enqueue()
    shop.enqueue(1, "order", "wait")
    shop.play(8, shop.work)


def muted_failures(shop: BusyShop) -> None:
    mute = payments_fail(shop, 1, ending="mute")
    mute()
    shop.play(8, partial(shop.enqueue, 2, "charge"), shop.work)


def payments_fail(shop: BusyShop, count: int, ending: str = "retry") -> Repair:
    shop.enqueue(count, "charge")
    shop.play(1, shop.add, shop.work)
    return {
        "retry": lambda: shop.repair("charge", "charge"),
        "resolve": lambda: shop.app.dead.resolve_all(task="charge"),
        "mute": lambda: shop.store.mute(shop.app.dead.causes()[0].key, "ann", ""),
    }[ending]


def some_payments_fail(shop: BusyShop) -> Repair:
    for charge, customer in zip(("3NxYz", "Ab4cD", "QwErT") * 2, "abcdef", strict=True):
        shop.enqueue(1, "charge", f"ch_{charge} of {customer}@example.com was declined")
    shop.work()
    shop.broken.discard("charge")
    shop.play(1, partial(shop.enqueue, 1, "charge"), shop.work)
    return lambda: shop.repair("charge", "charge")


def retried_dead_letter_dies_again(shop: BusyShop) -> Repair:
    shop.add("sync", options=Options(max_attempts=4))
    shop.play(6, shop.work)
    assert shop.app.dead.retry_all(task="sync")
    shop.play(4, shop.work)
    return lambda: shop.repair("sync", "sync")


def service_is_down(shop: BusyShop, count: int = 5, breaker: str = "", **fields: Any) -> Repair:
    for _ in range(count):
        shop.add("sync", **fields)
    shop.play(1, shop.work)
    shop.meanwhile.append(shop.work)
    close = incidents.breaker_opens(shop, breaker) if breaker else lambda: None
    return lambda: (close(), shop.broken.discard("sync"), shop.work(), shop.work())


def breaker_outlasts_the_failures(shop: BusyShop) -> Repair:
    repair = service_is_down(shop)
    close = incidents.breaker_opens(shop, "task:sync")
    return lambda: (shop.app.jobs.cancel(task="sync"), shop.check_alerts(3), close(), repair())


def steps_are_retried_and_then_fail(shop: BusyShop) -> Repair:
    shop.enqueue(5, "book")
    shop.play(6, shop.work)
    assert [problem.alert for problem in shop.problems()] == ["critical"]
    shop.play(3, shop.work)
    assert shop.app.dead.count() == 5
    return lambda: shop.repair("sync", "book")


def job_hangs(shop: BusyShop, task: str = "work", after_us: int = 0, successes: int = 3, **fields: Any) -> Repair:
    shop.enqueue(successes, task)
    shop.work()
    shop.app.limits["bank"].set(concurrency=1)
    shop.add(task, **fields)
    claim = shop.begin(task)
    for queue in ("default", "mail"):
        shop.add(queue=queue, **fields)
    shop.store.resolve_dependencies(100)
    shop.advance(after_us)
    return lambda: (shop.finish(claim), shop.play(2, shop.work))


def only_gpu_worker_hangs(shop: BusyShop) -> Repair:
    shop.enqueue(3)
    shop.work()
    session = shop.start_worker("gpu", offers=("gpu",), slots=1)
    _, cancel = (shop.add(needs=("gpu",)) for _ in range(2))
    lanes = tuple(Lane(queue, rank) for queue, rank in shop.store.ranks(()))
    shop.store.turn(session, (), JobUpdates(), ClaimRequest(1, lanes, ("work",), ("gpu",)))
    shop.play(6, shop.add, shop.work)
    assert shop.problems()[0].alert == "critical"
    return cancel


def workers_are_gone(shop: BusyShop, **fields: Any) -> Repair:
    shop.app.limits["bank"].set(concurrency=1)
    shop.store.end_session(shop.worker.session_id, "killed by SIGKILL")
    shop.add(**fields)
    return lambda: (shop.restart_worker(), shop.work())


def task_has_no_code_in_a_busy_queue(shop: BusyShop) -> Repair:
    cancel = shop.add("renamed")
    shop.play(6, shop.add, shop.work)
    assert shop.problems()[0].alert == "critical"
    return cancel


def customer_is_forgotten(shop: BusyShop) -> Repair:
    resume = incidents.customer_is_paused(shop)
    shop.add(options=Options(fair="globex"))
    shop.work()
    return resume


def budget_is_used_up(shop: BusyShop) -> Repair:
    shop.app.budgets["llm"].set("1 USD/month", queue="ai")
    shop.enqueue(1, "ask")
    shop.work()
    return shop.app.budgets["llm"].lift


def workers_keep_crashing(shop: BusyShop) -> Repair:
    shop.play(2, lambda: incidents.worker_is_killed(shop))
    return lambda: shop.advance(16 * MINUTE)


def undo_fails(shop: BusyShop) -> Repair:
    repair = incidents.undo_fails(shop)
    return lambda: (repair(), shop.app.dead.resolve_all(task="order"))


class Situation(NamedTuple):
    play: Callable[[BusyShop], Repair | None]
    alerts: str = ""
    """The severities that the one alert passes through. The situation is then left alone, and finally repaired."""
    says: str = ""


HARMLESS = {
    "two rolling deploys": Situation(rolling_deploys),
    "a deploy during a long job": Situation(deploy_during_a_long_job),
    "a restart with a short gap": Situation(restart_with_a_backlog),
    "a burst of 3,000 jobs": Situation(burst_of_jobs),
    "three dead letters": Situation(partial(payments_fail, count=3, ending="resolve"), "warning", "3 jobs of charge"),
    "idle without workers": Situation(idle_without_workers),
    "a cold start of 15 s": Situation(partial(cold_start, seconds=15)),
    "a cold start of 60 s": Situation(partial(cold_start, seconds=60)),
    "burst workers": Situation(burst_workers),
    "a task arrives before its workers": Situation(task_is_deployed_before_its_workers),
    "pauses with a reason": Situation(planned_pauses),
    "a routine is removed": Situation(routine_is_removed, "warning", "dormant"),
    "a newsletter drains at its rate": Situation(partial(backlog_drains_at_its_rate, rate="1/min")),
    "one job an hour": Situation(partial(backlog_drains_at_its_rate, rate="1/hour")),
    "one job in twelve is retried": Situation(one_job_in_twelve_is_retried),
    "a long job within its timeout": Situation(long_job_within_its_timeout),
    "a long job reports progress": Situation(long_job_reports_progress),
    "delays, parents and events": Situation(jobs_wait_by_design),
    "a muted cause": Situation(muted_failures),
}
HARMFUL = {
    "every payment fails": Situation(partial(payments_fail, count=30), "warning critical", "ValueError: no API key"),
    "failures until muted": Situation(partial(payments_fail, count=4, ending="mute"), "warning", "4 jobs of charge"),
    "errors with varying ids": Situation(some_payments_fail, "warning", "6 jobs of charge"),
    "a dead letter dies again": Situation(retried_dead_letter_dies_again, "warning", "1 job of sync"),
    "all jobs are being retried": Situation(service_is_down, "critical", "5 jobs of sync failed and will be retried"),
    "failures open a breaker": Situation(partial(service_is_down, breaker="task:sync"), "critical", "of sync"),
    "a breaker outlasts the failures": Situation(breaker_outlasts_the_failures, "critical", "of sync"),
    "a step of every flow fails": Situation(steps_are_retried_and_then_fail, "critical", "no stock"),
    "a breaker stays open": Situation(incidents.breaker_opens, "warning", "breaker stripe"),
    "slots hang": Situation(job_hangs, "critical", "1 job waits in queue mail, and none has started"),
    "slots hang past the timeout": Situation(
        partial(job_hangs, task="export", after_us=3 * HOUR), "critical", "export"
    ),
    "one worker hangs in a busy queue": Situation(only_gpu_worker_hangs, "critical", "jobs of work wait"),
    "progress stops": Situation(partial(long_job_reports_progress, minutes=2), "critical", "without progress"),
    "a job hangs under a limit": Situation(partial(job_hangs, options=BANK), "critical", "limit bank"),
    "a job hangs under an order key": Situation(partial(job_hangs, options=ORDERED), "critical", "account:7"),
    "retries hold an order key": Situation(partial(service_is_down, count=2, options=ORDERED), "warning", "account:7"),
    "a dead job holds an order key": Situation(incidents.line_is_blocked, "warning", "1 job of post"),
    "a dead job holds a batch": Situation(incidents.batch_fails, "warning", "1 job of post"),
    "no worker": Situation(workers_are_gone, "critical", "1 job waits"),
    "all workers drain": Situation(only_worker_drains, "critical", "are draining (1 job waits)"),
    "no worker for a delayed job": Situation(partial(workers_are_gone, delay_us=SECOND), "critical", "jobs are due"),
    "no worker for a limited job": Situation(partial(workers_are_gone, options=BANK), "critical", "no worker"),
    "no worker for an ordered job": Situation(partial(workers_are_gone, options=ORDERED), "critical", "no worker"),
    "no worker for one queue": Situation(incidents.queue_has_no_worker, "critical", "queue reports"),
    "no code in a busy queue": Situation(task_has_no_code_in_a_busy_queue, "critical", "renamed"),
    "no newer code": Situation(incidents.workers_lack_a_parameter, "critical", "newer code"),
    "a forgotten queue": Situation(incidents.queue_is_paused, "critical", "paused by ann"),
    "a forgotten limit": Situation(incidents.limit_is_paused, "warning", "bank is paused"),
    "a forgotten customer": Situation(customer_is_forgotten, "warning", "without a reason"),
    "a used-up budget": Situation(budget_is_used_up, "warning", "relet budgets ls"),
    "a failed undo": Situation(undo_fails, "critical", "reject"),
    "a failed routine": Situation(incidents.scheduled_run_fails, "warning", "closing"),
    "a missed routine": Situation(incidents.schedule_is_not_fired, "critical", "report"),
    "workers keep crashing": Situation(workers_keep_crashing, "warning", "4 workers"),
}
