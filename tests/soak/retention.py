"""Check that a worker with the default retention deletes history at least as fast as an application writes it.

python -m tests.soak.retention [--seconds 60] [--engine sqlite|postgres|both]

1. A mixed application enqueues 50 jobs a second.
2. The clock jumps eight days ahead, and the load goes on for the same time. The first day's history must be gone by then.
3. The clock jumps past every retention period. All tables must become empty, except for those in `PERMANENT`.
"""

import argparse
import sys
import tempfile
import time
from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack

from relet import App, Context, Flow, Limit, Reject
from relet.logs import get_logger
from relet.runtime.clock import DAY, HOUR, SystemClock, id_at
from relet.store.db.tables import table_names
from relet.store.schema import bring_up_to_date
from tests.crash.harness import RawDatabase
from tests.support.postgres import PostgresServer
from tests.support.receiver import Receiver

ROUNDS_PER_SECOND = 5
"""Each round creates ten jobs."""
FINISH_SECONDS = 120

PERMANENT = {
    *("schema_version", "origin", "common_secret", "queue", "limit_rule", "webhook", "schedule", "task_fingerprint"),
    *("counter", "event_count", "done_last", "health", "watched", "breaker"),
    "health_change",  # The last change of each subject is kept.
}
"""The tables that hold settings and current values instead of history."""


class ShiftedClock(SystemClock):
    """A clock that runs in real time, and can jump ahead together with the clock of the database."""

    def __init__(self, database: RawDatabase) -> None:
        super().__init__()
        self._database = database
        self._ahead_us = 0

    def now(self) -> int:
        return super().now() + self._ahead_us

    def skip_days(self, days: int) -> None:
        """Jump to one o'clock in the morning, so that the load that follows falls on a single day."""
        self._ahead_us += days * DAY + HOUR - self.now() % DAY
        if self._database.url.startswith("postgres"):
            now = f"(extract(epoch from clock_timestamp()) * 1000000)::bigint + {self._ahead_us}"
            self._database.rows(
                f"create or replace function relet.now_us() returns bigint language sql as 'select {now}'"
            )
            self._database.rows("select relet.ensure_partitions()")


app = App("sqlite:///:memory:")


@app.task(name="charge", limits=[Limit("api", rate="10/m", per="{customer}")], fair_by="{customer}")
def charge(ctx: Context, customer: str, declined_once: bool = False) -> None:
    for line in range(5):
        ctx.log(f"line {line} for {customer}")
    ctx.cost("0.01", model="small")
    if declined_once and ctx.attempt == 1:
        raise ValueError("declined")


@app.task(name="order")
def order(flow: Flow, number: str) -> None:
    flow.wait_for(f"paid:{number}")


@app.task(name="mail", queue="mail")
def mail(is_valid: bool = True) -> None:
    if not is_valid:
        raise Reject("no such address")


def enqueue_round(number: str) -> None:
    for n in range(6):
        charge.enqueue(f"{number}-{n}", declined_once=n == 0)
        app.emit(f"seen:{number}-{n}")
    with app.batch(on_complete=mail.call()) as batch:
        batch.add(charge.call(f"{number}-a"))
        batch.add(charge.call(f"{number}-b"))
    order.enqueue(number)
    app.emit(f"paid:{number}")


class Scenario:
    """The three phases on one database."""

    def __init__(self, engine: str, url: str, seconds: int) -> None:
        self._engine = engine
        self._database = RawDatabase(url)
        self._clock = ShiftedClock(self._database)
        self._seconds = seconds

    def run(self) -> bool:
        """Return whether all expired rows were deleted in time."""
        self._clock.skip_days(1)
        with app._override_store(self._database.url, self._clock), Receiver() as receiver:
            app.settings = app.settings.with_arguments({"webhook_allow": "127.0.0.1/32"})
            app.webhooks.add(receiver.url, events=["job.succeeded"], queues=["mail"])
            mail.options(delay="1000d").enqueue()
            rejected = mail.enqueue(is_valid=False)
            self._run_load("first", {})
            app.dead.resolve(rejected.id)
            left_under_load = self._expire_first_day()
            left_at_the_end = self._expire_everything()
        return not left_under_load and not left_at_the_end

    def _expire_first_day(self) -> dict[str, int]:
        end_at = self._clock.now() + HOUR
        end_id = f"{'x' if self._engine == 'sqlite' else ''}'{id_at(end_at).hex()}'"
        of_old_job = f"job_id < {end_id} and job_id not in (select job_id from relet.dead)"
        expired = {
            **dict.fromkeys(("finished", "log_line", "usage", "attempt", "step", "flow", "member"), of_old_job),
            **dict.fromkeys(("event", "batch", "delivery"), f"id < {end_id}"),
            **dict.fromkeys(("gate", "tally"), "key like 'first%'"),
            "edge": f"child_id < {end_id}",
            "share": "tenant like 'first%'",
            "firing": f"fired_at < {end_at}",
        }
        written = self._count(expired)
        self._report("written on the first day", written)
        assert written.keys() == expired.keys(), "the load must write to every table that is checked"
        self._clock.skip_days(8)
        left = self._run_load("second", expired)
        self._report("left eight days later, under load", left)
        return left

    def _expire_everything(self) -> dict[str, int]:
        end_at = self._clock.now() + HOUR
        expired = dict.fromkeys(table_names(self._engine) - PERMANENT, "true")
        expired |= dict.fromkeys(
            ("job", "job_other") if "job_other" in expired else ("job",),
            "id not in (select job_id from relet.scheduled)",
        )
        expired |= dict.fromkeys(("figure", "spend"), f"at < {end_at} and step_us > 0")  # Step 0 is a lifetime total.
        expired["depth"] = f"at < {end_at}"
        expired |= dict.fromkeys(("session", "outage"), f"ended_at < {end_at}")
        del expired["scheduled"]
        self._clock.skip_days(402)
        with app.worker(clock=self._clock):
            left = self._wait_until_gone(expired, self._seconds)
        self._report("left after 402 more days", left)
        return left

    def _run_load(self, label: str, expired: Mapping[str, str]) -> dict[str, int]:
        """Run the application, and return the counts of the `expired` rows at the moment when it stops enqueueing."""
        schedule = app.schedules.upsert("digest", mail.call(), every="5s")
        with app.worker(clock=self._clock):
            began = time.monotonic()
            rounds = self._seconds * ROUNDS_PER_SECOND
            calls: list[Future[None]] = []
            with ThreadPoolExecutor(8) as requests:
                for number in range(rounds):
                    time.sleep(max(0, began + number / ROUNDS_PER_SECOND - time.monotonic()))
                    calls.append(requests.submit(enqueue_round, f"{label}-{number}"))
            for call in calls:
                call.result()
            print(f"{self._engine:9} enqueued {10 * rounds:,} jobs in {time.monotonic() - began:.0f} s", flush=True)
            left = self._count(expired)
            schedule.delete()
            unfinished = {"job": "task <> 'mail' and id not in (select job_id from relet.finished)"}
            unfinished |= dict.fromkeys(("ready", "running", "waiting", "outbox"), "true")
            assert not self._wait_until_gone(unfinished, FINISH_SECONDS), "the jobs have not finished"
        return left

    def _wait_until_gone(self, conditions: Mapping[str, str], seconds: int) -> dict[str, int]:
        deadline = time.monotonic() + seconds
        while (left := self._count(conditions)) and time.monotonic() < deadline:
            time.sleep(1)
        return left

    def _count(self, conditions: Mapping[str, str]) -> dict[str, int]:
        """Count the rows of each table that meet its condition. Tables without such rows are left out."""
        queries = [f"select count(*) from relet.{table} where {where}" for table, where in conditions.items()]
        return {
            table: count
            for table, [(count,)] in zip(conditions, self._database.all_rows(queries), strict=True)
            if count
        }

    def _report(self, what: str, counts: Mapping[str, int]) -> None:
        listed = ", ".join(f"{table} {count:,}" for table, count in sorted(counts.items()))
        print(f"{self._engine:9} {what}: {listed or 'nothing'}", flush=True)


def passes_on(engine: str, seconds: int) -> bool:
    with ExitStack() as stack:
        if engine == "postgres":
            server = stack.enter_context(PostgresServer.launch())
            url = server.url(server.create_database())
        else:
            url = f"sqlite:///{stack.enter_context(tempfile.TemporaryDirectory(prefix='relet-soak-'))}/soak.db"
        bring_up_to_date(url)
        return Scenario(engine, url, seconds).run()


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests.soak.retention", description="check that deletion keeps up")
    parser.add_argument("--seconds", type=int, default=60, help="duration of each of the two loads (60)")
    parser.add_argument("--engine", choices=["sqlite", "postgres", "both"], default="both")
    args = parser.parse_args()
    get_logger().setLevel("ERROR")
    engines = ["sqlite", "postgres"] if args.engine == "both" else [args.engine]
    failed = [engine for engine in engines if not passes_on(engine, args.seconds)]
    print(f"FAILED: expired rows remain on {' and '.join(failed)}." if failed else "Passed: no expired rows remain.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
