"""An application that uses every feature that has state in the store, and leaves its work half done."""

from collections.abc import Generator
from contextlib import closing, contextmanager
from typing import Any

from relet import App, Breaker, Context, Flow, Limit, Retry
from relet.store.db.tables import table_names
from relet.store.move.protocol import open_database
from tests.support.receiver import Receiver
from tests.support.waiting import until

CACHED_COLUMNS = {("ready", "args"), ("order_arrival", "job_ids"), ("session", "gathering")}
"""The columns that only PostgreSQL has, and that may stay null."""

EXPECTED_RUNS = {
    "charge": [1, 2, 3],
    "refund": ["receipt-2"],
    "ship": ["urgent", 1, 2, 3, "late", "from SQL"],
    "pack": ["a", "b"],
    "book": [1, 2, 3, 4],
    "invite": ["someone@example.com"],
    "render": [1, 2, 3],
    "export": [1, 2, 3],
    "load": ["early", "later"],
    "publish": [2],
    "total": [[1, 2]],
    "count": [0, 1, 2],
    "report": ["globex"],
    "digest": ["triggered"],
    "remind": ["kept"],
}
"""The argument of each successful run, by task and in order."""


class Office:
    """Records what its tasks do, whichever store it uses."""

    def __init__(self, receiver: Receiver) -> None:
        self.receiver = receiver
        self.runs: dict[str, list[Any]] = {}
        self.ids: dict[str, Any] = {}
        self.books_are_open = False

    def note(self, task: str, value: Any) -> Any:
        self.runs.setdefault(task, []).append(value)
        return value

    @contextmanager
    def app(self, url: str) -> Generator[App]:
        with closing(App(url)) as app:
            self._declare_tasks(app)
            self._declare_flows(app)
            yield app

    def _declare_tasks(self, app: App) -> None:
        def declare(name: str, **options: Any) -> None:
            def task(ctx: Context, value: int | str, customer: str = "") -> int | str:
                ctx.log("running")
                ctx.cost("0.02")
                if name in ("flaky", "spam") or (name == "book" and not self.books_are_open):
                    raise ValueError("not now")
                return self.note(name, value)

            app.task(name=name, **options)(task)

        declare("count", limits=[Limit("counter", rate="1000/day")])
        declare("remind", queue="depot")
        declare("spam", retry=1)
        declare("sell")
        declare("load")
        declare("report", fair_by="{customer}")
        declare("ship", queue="depot")
        declare("pack", queue="depot")
        declare("invite", queue="depot", unique="invite:{value}")
        declare("render", queue="depot", limits=[Limit("renderer", concurrency=1, rate="1000/min", per="{customer}")])
        declare("export", queue="shared", fair_by="{customer}")
        declare("book", order="account", retry=1)
        declare("flaky", retry=Retry(2, backoff="fixed", first="1h"), breaker=Breaker(failures=1, cool="1h"))
        app.budget("monthly", "100 USD/month", queue="depot")
        app.budget("overall", "100 USD/month", closes=["depot"])

        @app.routine(name="digest", cron="0 3 29 2 *", queue="depot")
        def digest() -> None:
            self.note("digest", "triggered")

        @app.task(name="total")
        def total(ctx: Context) -> None:
            self.note("total", [parent.result for parent in ctx.parents])

        @app.task(name="publish")
        def publish(ctx: Context) -> None:
            self.note("publish", app.batches[ctx.parents[0].id].progress().succeeded)

    def _declare_flows(self, app: App) -> None:
        @app.task(name="charge")
        def charge(order: int) -> str:
            return f"receipt-{self.note('charge', order)}"

        @app.task(name="refund")
        def refund(receipt: str) -> None:
            self.note("refund", receipt)

        @app.task(name="order")
        def order(flow: Flow, number: int) -> list[str]:
            receipt = flow.step(charge.call(number), undo=refund)
            return [receipt, flow.wait_for(f"approved:{number}", str), flow.wait_for("packed", str)]

        @app.task(name="wholesale")
        def wholesale(flow: Flow) -> list[Any]:
            flow.step(charge.call(3))
            return list(flow.run_all({name: app.tasks["pack"].call(name) for name in "ab"}).values())

        @app.task(name="reminder")
        def reminder(flow: Flow) -> None:
            flow.sleep("30d")

    def begin(self, url: str) -> None:
        """Leave jobs in every state except `running`."""
        with self.app(url) as app:
            tasks = app.tasks
            app.queues["depot"].pause("stock-taking")
            app.queues["shared"].pause("stock-taking")
            app.queues["depot"].limit(rate="1000/min")
            app.customers.hold("globex", reason="import loop")
            app.schedules.upsert("yearly", tasks["count"].call(-1), cron="0 3 29 2 *")
            app.webhooks.add(self.receiver.url, events=["job.succeeded"], tasks=["count"])
            app.emit("approved:1", "too early")
            jobs = {"history": tasks["count"].enqueue(0), "parent": tasks["count"].enqueue(1)}
            tasks["total"].options(after=[jobs["parent"], tasks["count"].options(queue="depot").enqueue(2)]).enqueue()
            with app.batch("monday", on_complete=tasks["publish"].call()) as batch:
                batch.add_many([tasks["load"].call("early"), tasks["load"].options(queue="depot").call("later")])
            for number in (1, 2, 3):
                jobs[f"book{number}"] = tasks["book"].enqueue(number)
                for name in ("ship", "render", "export"):
                    tasks[name].enqueue(number, "acme")
            tasks["ship"].options(priority=5).enqueue("urgent")
            jobs["invite"] = tasks["invite"].enqueue("someone@example.com")
            tasks["spam"].enqueue(1)
            parked = {
                "approved": tasks["order"].enqueue(1),
                "cancelled": tasks["order"].enqueue(2),
                "wholesale": tasks["wholesale"].enqueue(),
                "asleep": tasks["reminder"].enqueue(),
                "retrying": tasks["flaky"].enqueue(1),
                "held": tasks["report"].enqueue("globex", "globex"),
            }
            with app.worker(slots=1):
                self._operate(app)
                until(lambda: all(job.state == "scheduled" for job in parked.values()))
                until(
                    lambda: jobs["book1"].state == "dead" and len(self.receiver.received) == 2 and "load" in self.runs
                )
            app.emit("packed", "before the move")
            self.ids = {name: job.id for name, job in (jobs | parked).items()}
        run_sql(url, """insert into relet.inbox (task, args) values ('ship', '{"value": "from SQL"}')""")

    def _operate(self, app: App) -> None:
        """Trigger a routine, cancel jobs in bulk, mute an error and save a search, as an operator would."""
        until(lambda: run_sql(app.url, "select 1 from relet.schedule where name = 'digest'"))
        app.routines["digest"].trigger()
        app.tasks["remind"].enqueue("cancelled")
        action = app.bulk.start("cancel", task="remind")
        until(lambda: app.bulk.get(action.id).ended_at)
        app.tasks["remind"].enqueue("kept")
        (cause,) = until(lambda: app.dead.causes(task="spam"))
        app.dead.mute(cause.key)
        app.views.save("depot", "queue:depot")

    def finish(self, url: str) -> None:
        """Let the work go on, and check that every job ran once, in its order and with its data."""
        with self.app(url) as app:
            jobs = {name: app.job(job_id) for name, job_id in self.ids.items() if name != "history"}
            assert app.tasks["invite"].enqueue("someone@example.com").id == self.ids["invite"]
            app.tasks["ship"].enqueue("late")
            app.tasks["book"].enqueue(4)
            self.books_are_open = True
            app.lines["account"].retry()
            app.emit("approved:1", "after the move")
            jobs["cancelled"].cancel("withdrawn")
            app.customers.resume("globex")
            app.queues["depot"].resume()
            app.queues["shared"].resume()
            with app.worker(slots=1):
                assert jobs["approved"].result("60s") == ["receipt-1", "after the move", "before the move"]
                assert jobs["wholesale"].result("60s") == ["a", "b"]
                until(lambda: all(len(self.runs.get(name, ())) >= len(runs) for name, runs in EXPECTED_RUNS.items()))
                until(lambda: len(self.receiver.received) >= 3 and not app.jobs.counts()["ready"])
            assert {name: runs for name, runs in self.runs.items() if name != "sell"} == EXPECTED_RUNS
            assert len(self.receiver.received) == 3
            assert [jobs[name].state for name in ("asleep", "retrying")] == ["scheduled", "scheduled"]


def run_sql(url: str, sql: str, **params: Any) -> list[Any]:
    """Run a statement as another program would, without bypassing a fence."""
    with closing(open_database(url)) as database:
        return database._write(lambda tx: tx.execute(sql, **params))


def dump(url: str) -> dict[str, list[str]]:
    """Return every row of every table, without relying on the move's own list of tables."""
    per_engine = {"schema_version", "done_last"}
    tables = {}
    with closing(open_database(url)) as database, database.read() as tx:
        for table in (table_names("sqlite") & table_names("postgres")) - per_engine:
            columns = ", ".join(
                f'"{name}"' for name in sorted(tx.layout(table).types) if (table, name) not in CACHED_COLUMNS
            )
            tables[table] = sorted(map(repr, tx.execute(f"select {columns} from relet.{table}")))
    return tables
