"""The rows for the other interfaces, and for actions on many jobs."""

import io
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout

from benchmarks.features import tasks
from benchmarks.features.rig import ROWS, Rig, Row, row
from relet import App
from relet.cli import main
from relet.testing import relet_test


@row("a job of a remote worker, over HTTP", 100)
def remote_job(rig: Rig, size: int) -> None:
    post = rig.http.post
    request: dict[str, object] = {"worker": f"remote-{size}", "tasks": [tasks.remote.name]}
    with rig.measuring(size):
        rig.app.enqueue_many(map(tasks.remote.call, range(size)))
        left = size
        while not request.get("drain"):
            answer = post("/api/v1/work", json=request).raise_for_status().json()
            done = [{"job": job["job"], "claim": job["claim"]} for job in answer["jobs"]]
            left -= len(done)
            request |= {"cursor": answer["cursor"], "done": done, "drain": not left}
        post("/api/v1/work", json=request).raise_for_status()


@row("a job in the test harness, which always uses SQLite", 50)
def harness(rig: Rig, size: int) -> None:
    with relet_test(rig.app) as t, rig.measuring(size):
        rig.app.enqueue_many(map(tasks.empty.call, range(size)))
        t.run_until_idle()


def action(name: str, title: str, act: Callable[[App, int], object]) -> None:
    """Add a row whose size is the number of ready jobs of one customer, on which `act` works."""

    def work(rig: Rig, size: int) -> None:
        rig.app.enqueue_many([tasks.for_customer.call(size)] * size)
        with rig.measuring(size):
            act(rig.app, size)
        rig.app.customers.erase(size)

    ROWS[name] = Row(name, title, 200, "empty_job", work)


action("walk", "each job of `jobs.walk`", lambda app, _: list(app.jobs.walk()))
action("cancel", "each job of a bulk cancel", lambda app, _: app.jobs.cancel(pending=True))
action("preview", "each job of its preview", lambda app, _: app.jobs.cancel(pending=True, dry_run=True))
action("pause", "each job of `customers.pause`", lambda app, customer: app.customers.pause(customer))
action("erase", "each job of `customers.erase`", lambda app, customer: app.customers.erase(customer))


@row("each job of `dead.retry_all`", 100)
def retry_all(rig: Rig, size: int) -> None:
    rig.app.enqueue_many(map(tasks.fails.call, range(size)))
    with rig.app.worker():
        rig.wait_until_idle(dead=True)
    with rig.measuring(size):
        rig.app.dead.retry_all()
    rig.app.jobs.cancel(pending=True)


@row("each schedule of `schedules.list`", 50)
def schedules(rig: Rig, size: int) -> None:
    for n in range(size):
        rig.app.schedules.upsert(f"s{n}", tasks.empty.call(n), cron=f"{n % 60} {n % 23} * * *", tz="Europe/Oslo")
    with rig.measuring(size):
        rig.app.schedules.list()


def request(name: str, title: str, read: Callable[[Rig], object]) -> None:
    """Add a row for one request, whose size is the number of jobs that are added to the store first."""

    def work(rig: Rig, size: int) -> None:
        rig.app.enqueue_many(map(tasks.empty.call, range(size)))
        # A change over HTTP empties the server's cache.
        rig.http.post("/api/v1/queues/other/pause").raise_for_status()
        with rig.measuring(1):
            read(rig)

    ROWS[name] = Row(name, title, 1_000, "empty_job", work)


def command(*arguments: str) -> None:
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
        main(arguments)


def get(path: str) -> Callable[[Rig], object]:
    return lambda rig: rig.http.get(path).raise_for_status()


request("command_status", "request: `relet status`", lambda _: command("status"))
request("http_jobs", "request: `GET /jobs`", get("/api/v1/jobs"))
request("page_overview", "request: the dashboard's overview", get("/admin/workers"))
request("page_jobs", "request: its list of jobs", get("/admin/workers/jobs"))
request("metrics", "request: `/metrics`", get("/metrics"))
