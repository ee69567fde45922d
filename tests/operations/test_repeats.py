"""Which requests repeat an interrupted job with `at_most_once`, through every interface."""

import re

import pytest
from starlette.testclient import TestClient

from relet import App, Cancel, Flow, Reject, Snooze
from relet.errors import Refused
from relet.operations import bulk_actions
from relet.operations.python import run_operation
from tests.cli.conftest import cli
from tests.store.beds import file_bed
from tests.work.flows.conftest import BedHarness

__all__ = ["cli"]


class Shop:
    def __init__(self, t, **options):
        self.t = t
        self.app = app = t.app
        self.paid = []
        self.errors = []

        @app.task(name="pay", **{"at_most_once": True, **options})
        def pay(order: int) -> None:
            self.paid.append(order)
            if self.errors:
                raise self.errors.pop()

        @app.task(name="refund")
        def refund(_result: None) -> None: ...

        @app.task(name="checkout")
        def checkout(flow: Flow, order: int) -> None:
            flow.run(pay.call(order), undo=refund)

        @app.task(name="basket")
        def basket(flow: Flow, order: int) -> None:
            flow.run(checkout.call(order))

        self.pay, self.checkout, self.basket = pay, checkout, basket

    def kill(self):
        """Kill the worker of the next payment, and leave that job in its queue."""
        self.t.run_at_most({self.pay: 0})
        return self.t.crash(self.pay, at="before_commit")

    def work(self):
        """Run all jobs, and return the orders that this has paid."""
        self.paid.clear()
        self.t.run_until_idle(skip_ahead=True)
        return sorted(self.paid)

    def have_incident(self):
        """Let order 1 be interrupted, and order 2 be rejected. Both errors mention a worker."""
        self.pay.enqueue(1)
        job = self.kill()
        self.errors.append(Reject("the bank's worker is down"))
        self.pay.enqueue(2)
        assert self.work() == [2]
        return job


@pytest.fixture
def app():
    return App("sqlite:///:memory:")


@pytest.fixture
def shop(t):
    return Shop(t)


RETRIES = {
    "dead": lambda app, **query: app.dead.retry_all(**query),
    "jobs": lambda app, **query: app.jobs.retry_all(**query),
    "bulk": lambda app, **query: app.bulk.start("retry", **query).done,
}
COPIES = {
    "jobs": lambda app, **query: app.jobs.again_all(**query),
    "bulk": lambda app, **query: app.bulk.start("again", **query).done,
}


@pytest.mark.parametrize("way", RETRIES)
@pytest.mark.parametrize(
    ("query", "paid"),
    [
        ({"since": "1h"}, [2]),
        ({"queue": "default"}, [2]),
        ({"task": "pay", "error": "worker"}, [2]),
        ({"task": "pay", "search": "worker"}, [2]),
        ({"task": "pay", "since": "1h"}, [1, 2]),
    ],
)
def test_filter_retries_an_interrupted_job_only_if_it_names_its_task(shop, caplog, way, query, paid):
    shop.have_incident()
    skipped = 2 - len(paid)
    preview = shop.app.bulk.preview("retry", **query)
    assert (preview.matched, preview.interrupted_skipped, preview.interrupted_included) == (2, skipped, 1 - skipped)
    assert shop.app.dead.retry_all(dry_run=True, **query) == shop.app.jobs.retry_all(dry_run=True, **query) == len(paid)
    caplog.clear()

    assert RETRIES[way](shop.app, **query) == len(paid)
    assert caplog.text.count("This skips 1 job") == skipped
    assert shop.work() == paid


def test_retry_with_new_arguments_skips_an_interrupted_job(shop):
    shop.have_incident()
    assert shop.app.dead.retry_all(patch={"order": 3}) == 1
    assert shop.work() == [3]


@pytest.mark.parametrize("way", [*RETRIES, "reason"])
def test_cause_or_reason_retries_an_interrupted_job(shop, way):
    job = shop.have_incident()
    if way == "reason":
        shop.app.dead.retry_all(reason="interrupted")
    else:
        key = next(cause.key for cause in shop.app.dead.causes() if cause.newest == job.id)
        RETRIES[way](shop.app, **({"cause": key} if way == "dead" else {"causes": [key]}))
    assert shop.work() == [1]


@pytest.mark.parametrize("way", RETRIES)
@pytest.mark.parametrize("then", ["nothing", "undo", "delete the child"])
def test_no_filter_retries_the_flows_or_the_undo_job_of_an_interrupted_child(shop, way, then):
    basket = shop.basket.enqueue(1)
    child = shop.kill()
    shop.work()
    if then == "undo":
        shop.app.dead.undo(basket.id)
    elif then == "delete the child":
        shop.app.dead.delete(child.id)
    assert shop.work() == []

    tasks = {letter.task for letter in shop.app.dead.list()} - {"pay"}
    assert len(tasks) == (3 if then == "undo" else 2)
    assert [RETRIES[way](shop.app, task=task) for task in tasks] == [0] * len(tasks)
    assert shop.work() == []


def test_filter_retries_a_flow_once_its_child_has_succeeded(shop):
    basket = shop.basket.enqueue(1)
    shop.kill()
    shop.work()
    assert shop.app.dead.retry_all(reason="interrupted") == shop.app.dead.retry_all(task="pay") == 0
    shop.app.dead.retry(shop.app.dead.list(task="pay")[0].id)
    assert shop.work() == [1]

    assert shop.app.dead.retry_all() == 2
    assert (shop.work(), basket.state) == ([], "succeeded")


def test_line_retries_its_interrupted_head_only_by_id(shop):
    job = shop.pay.options(order="ann").enqueue(1)
    shop.kill()
    shop.work()
    with pytest.raises(Refused, match=f"relet dead retry {job.id}"):
        shop.app.lines["ann"].retry()
    shop.app.lines["ann"].retry(head=job.id)
    assert shop.work() == [1]


# ── Copies of cancelled jobs ──
def cancel_and_undo(app):
    assert app.bulk.undo(app.bulk.start("cancel", task="pay").id).undone


@pytest.mark.parametrize("times", [1, 2])
def test_undo_of_a_cancel_restores_an_interrupted_job_as_a_dead_letter(shop, times):
    shop.pay.enqueue(1)
    shop.kill()
    shop.pay.enqueue(2)
    for _ in range(times):
        cancel_and_undo(shop.app)
    assert shop.work() == [2]

    assert shop.app.dead.retry_all(reason="interrupted") == 1
    cancel_and_undo(shop.app)
    assert shop.work() == [1]


def test_undo_of_a_cancel_by_id_restores_an_interrupted_job_as_a_dead_letter(shop):
    shop.pay.enqueue(1)
    action = run_operation(shop.app, bulk_actions.start, verb="cancel", ids=[str(shop.kill().id)])
    assert shop.app.bulk.undo(action.id).undone == 1
    assert shop.work() == []
    assert [letter.reason for letter in shop.app.dead.list()] == ["interrupted"]


@pytest.mark.parametrize("way", [*COPIES, "undo"])
@pytest.mark.parametrize("before", ["retry", "snooze", "kill without the option"])
def test_copy_of_any_other_cancelled_job_runs(t, way, before):
    shop = Shop(t, retry=3, at_most_once=before != "kill without the option")
    shop.pay.enqueue(1)
    if before == "kill without the option":
        shop.kill()
    else:
        shop.errors.append(Snooze(60) if before == "snooze" else ValueError())
        t.run_until_idle()
    action = run_operation(shop.app, bulk_actions.start, verb="cancel", task="pay")
    assert (shop.app.bulk.undo(action.id).undone if way == "undo" else COPIES[way](shop.app, task="pay")) == 1
    assert shop.work() == [1]


@pytest.mark.parametrize("way", COPIES)
def test_interrupted_job_runs_again_only_by_id(shop, caplog, way):
    shop.errors.append(Cancel("the task's own decision"))
    shop.pay.enqueue(2)
    shop.work()
    job = shop.pay.enqueue(1)
    shop.kill().cancel()

    assert COPIES[way](shop.app, task="pay") == 1
    assert "This skips 1 job" in caplog.text
    assert shop.work() == [2]
    shop.app.jobs.again(job.id)
    assert shop.work() == [1]


@pytest.mark.parametrize("way", COPIES)
def test_copy_becomes_a_dead_letter_if_only_the_worker_knows_the_option(t, way):
    t.app.task(name="pay")(lambda order: None).enqueue(1)
    del t.app.tasks["pay"]
    shop = Shop(t)
    shop.kill().cancel()

    assert COPIES[way](shop.app, task="pay") == 1
    assert shop.work() == []
    assert [letter.reason for letter in shop.app.dead.list()] == ["interrupted"]


@pytest.mark.parametrize(("order", "paid"), [(1, []), (2, [2])])
def test_restored_unique_job_runs_only_with_new_arguments(t, order, paid):
    shop = Shop(t, unique="all", rerun=True)
    shop.pay.enqueue(1)
    shop.kill()
    cancel_and_undo(shop.app)
    shop.pay.enqueue(order)
    assert shop.work() == paid


# ── Commands, HTTP and the dashboard, which lack the task's code ──
@pytest.fixture
def incident(app, tmp_path):
    bed = file_bed(tmp_path)
    with BedHarness(app, bed) as t:
        shop = Shop(t)
        shop.url, shop.job = bed.url, shop.have_incident()
        yield shop
    bed.close()


@pytest.mark.parametrize("command", ["dead retry", "jobs retry", "bulk start retry"])
def test_command_says_how_many_interrupted_jobs_it_skips_or_includes(incident, cli, command):
    def run(*argv):
        return cli(*command.split(), *argv, "--url", incident.url)

    assert "This includes 1 job" in run("--task", "pay", "--dry-run").err
    assert "This skips 1 job" in run("--all", "--dry-run").err
    assert "This skips 1 job" in run("--all", "--yes").err
    assert incident.work() == [2]
    assert run(str(incident.job.id), "--yes").status == 0
    assert incident.work() == [1]


def test_http_and_dashboard_count_interrupted_jobs(incident):
    with App(incident.url, clock=incident.app.clock) as app, TestClient(app.dashboard(open_to_all=True)) as site:
        for path in ("dead", "jobs"):
            answer = site.post(f"/api/v1/{path}/retry", json={"all": True, "dry_run": True}).json()
            assert (answer["matched"], answer["interrupted_skipped"]) == (2, 1)
        csrf = re.search(r'name="csrf" value="(.*?)"', site.get("/admin/workers/dead").text)[1]
        form = {"csrf": csrf, "verb": "retry", "state": "dead"}
        page = site.post("/admin/workers/do/bulk.start", data=form).text
        assert "This skips 1 job" in page
        assert "Retry 1 job?" in page
        page = site.post("/admin/workers/do/bulk.start", data=form | {"ids": str(incident.job.id)}).text
        assert "This includes 1 job" in page
        site.post("/admin/workers/do/bulk.start", data=form | {"sure": "yes"})
    assert incident.work() == [2]
