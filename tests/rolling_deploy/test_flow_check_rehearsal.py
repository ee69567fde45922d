"""Follow the guide's steps for the check in a deploy and for workers that keep old code, with real processes."""

import json
import shlex
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from relet import App
from tests.docs.pages import ROOT, blocks_of
from tests.support.releases import Site
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.slow

CURRENT = ROOT / "src"
GUIDE = list(blocks_of(ROOT / "docs/how-to/change-flows.md"))

SHOP = """
import os
from dataclasses import dataclass
from relet import App, Flow

app = App()

@dataclass
class Receipt:
    euros: int
    note: str = ""

@app.task
def charge(order_id: int, euros: int) -> Receipt:
    with open(os.environ["BILLS"], "a") as bills:
        bills.write(f"{order_id} {euros}\\n")
    return Receipt(euros)

@app.task
def order(flow: Flow, order_id: int) -> int:
    deposit = 200
    flow.step(charge.call(order_id, deposit), key=0)
    flow.wait_for(f"arrived:{order_id}")
    flow.run(charge.call(order_id, 100), key="extras")
    flow.wait_for(f"left:{order_id}")
    charge(order_id, 700 - deposit)
    return deposit
"""
KEYED_BY_NAME = SHOP.replace("key=0", 'key="deposit"')
CARELESS = KEYED_BY_NAME.replace("deposit = 200", "deposit = 400")
CAREFUL = KEYED_BY_NAME.replace("deposit = 200", "deposit = 400 if flow.version >= 2 else 200").replace(
    "@app.task\ndef order", "@app.task(version=2)\ndef order"
)


def totals(bills: Path) -> Counter:
    paid = Counter()
    for line in bills.read_text().split("\n")[:-1] if bills.exists() else ():
        order_id, euros = map(int, line.split())
        paid[order_id] += euros
    return paid


def wait_until_suspended(*jobs) -> None:
    until(lambda: all(job.state == "scheduled" for job in jobs), 60)


def finish(app: App, order_id: int, job) -> int:
    app.emit(f"arrived:{order_id}")
    app.emit(f"left:{order_id}")
    return job.result(60)


class Shop:
    def __init__(self, deployment: MixedDeployment) -> None:
        self.deployment = deployment
        self.bills = deployment.folder / "bills"

    def install(self, code: str) -> None:
        (self.deployment.folder / "shop.py").write_text(code)

    def start(self, name: str, *words: str, source: Path = CURRENT):
        return self.deployment.start(source, name, "-B", "-m", "relet", *words, BILLS=str(self.bills))

    def worker(self, name: str, words=("worker", "-A", "shop"), source: Path = CURRENT):
        process = self.start(name, *words, source=source)
        until(lambda: " is ready" in self.deployment.logs[-1].read_text(), 60)
        return process

    def run(self, *words: str, source: Path = CURRENT) -> int:
        return self.start("command", *words, source=source).wait(120)


def stop(worker) -> None:
    worker.terminate()
    assert worker.wait(60) == 0


def test_reload_stops_at_a_changed_step_but_a_rollback_and_a_restart_only_report(tmp_path: Path):
    site = Site(tmp_path)
    url, bills = f"sqlite:///{site.shared}/jobs.db", site.shared / "bills"
    site.env |= {"BILLS": str(bills), "RELET_URL": url, "RELET_APP": "shop"}
    for number, code in enumerate([KEYED_BY_NAME, CARELESS, CAREFUL], 1):
        site.upload(number, {"shop.py": code, "relet.toml": "[up.main]\nlisten_timeout = '60s'\n"})
    state = ("--folder", str(site.shared / "up"))

    def reload(number: int, *flags: str):
        site.switch(number)
        return site.relet("up", "reload", *state, *flags)

    def pids() -> list[int]:
        return [slot["pid"] for slot in json.loads(site.relet("up", "status", "--json", *state).stdout)["slots"]]

    def reports() -> int:
        return site.log.count("does not fit all unfinished flows")

    site.switch(1)
    with App(url) as app, site.supervising(*state, state=site.shared / "up"):
        first = app.enqueue_by_name("shop.order", {"order_id": 1})
        wait_until_suspended(first)
        old = pids()
        refused = reload(2)
        assert (refused.returncode, "--skip-flow-check" in refused.stderr, pids()) == (4, True, old)
        until(lambda: "flow.allow_change('charge')" in site.log)

        assert reload(2, "--skip-flow-check").returncode == 0
        until(lambda: reports() == 1)
        assert site.relet("up", "restart", *state).returncode == 0
        until(lambda: reports() == 2)
        second = app.enqueue_by_name("shop.order", {"order_id": 2})
        wait_until_suspended(second)
        assert reload(1).returncode == 0
        until(lambda: reports() == 3)

        second.cancel()
        assert reload(3).returncode == 0
        assert (finish(app, 1, first), totals(bills)[1], reports()) == (200, 800, 3)


def test_check_stops_a_deploy_only_while_old_workers_run_and_no_flow_is_newer(deployment: MixedDeployment):
    shop = Shop(deployment)
    check = ("flows", "check", "-A", "shop")
    shop.install(KEYED_BY_NAME)
    assert shop.run("migrate") == 0
    with App(deployment.url) as app:
        worker = shop.worker("old")
        wait_until_suspended(app.enqueue_by_name("shop.order", {"order_id": 1}))
        shop.install(CARELESS)
        assert shop.run(*check, "--deploy") == 6
        stop(worker)
        assert (shop.run(*check), shop.run(*check, "--deploy")) == (6, 0)

        shop.install(CAREFUL)
        shop.worker("new")
        wait_until_suspended(app.enqueue_by_name("shop.order", {"order_id": 2}))
        shop.install(CARELESS)
        assert (shop.run(*check), shop.run(*check, "--deploy")) == (6, 0)


def test_old_workers_keep_their_flows_until_the_new_ones_offer_both_releases(deployment: MixedDeployment):
    commands = [line for block in GUIDE if "--offers" in block.text for line in block.text.splitlines()]
    old, new, check, both = (shlex.split(line, comments=True)[2:] for line in commands)
    (enqueue,) = [block.text for block in GUIDE if "requires=" in block.text]
    shop = Shop(deployment)

    def place(order_id: int, release: str):
        program = f"import os\nfrom shop import order\nprint({enqueue.strip().replace('(7)', f'({order_id})')}.id)"
        assert deployment.start(CURRENT, "app", "-B", "-c", program, RELEASE=release).wait(60) == 0
        job = app.job((deployment.folder / "app.out").read_text().strip())
        wait_until_suspended(job)
        return job

    shop.install(KEYED_BY_NAME)
    assert shop.run("migrate") == 0
    with App(deployment.url) as app:
        old_worker = shop.worker("r1", old)
        shop.install(CARELESS)
        new_worker = shop.worker("r2", new)
        jobs = [place(0, "r1"), place(1, "r1"), place(2, "r2")]
        assert (finish(app, 0, jobs[0]), finish(app, 2, jobs[2])) == (200, 400)

        stop(old_worker)
        app.emit("arrived:1")
        until(lambda: "no_capable_worker" in [problem.kind for problem in app.status().problems], 60, 0.2)
        assert shop.run(*check) == 6
        shop.install(CAREFUL)
        assert shop.run(*check) == 0
        stop(new_worker)
        shop.worker("both", both)
        assert finish(app, 1, jobs[1]) == 200
    assert totals(shop.bills) == dict.fromkeys(range(3), 800)


@pytest.mark.system  # The earlier release comes from git.
def test_flows_pass_between_the_last_release_and_this_one_under_unchanged_code(deployment: MixedDeployment):
    shop, before = Shop(deployment), sources_of(LAST_RELEASE)
    shop.install(SHOP)
    assert shop.run("migrate", source=before) == 0
    old = shop.worker("old", source=before)
    for order_id in range(6):
        assert shop.run("enqueue", "shop.order", str(order_id), "-A", "shop", source=before) == 0
    until(lambda: len(totals(shop.bills)) == 6, 60)
    assert (shop.run("migrate"), shop.run("flows", "check", "-A", "shop")) == (0, 0)

    with closing(App(deployment.url)) as app:
        jobs = {info.args["order_id"]: app.job(info.id) for info in app.jobs.list(task="shop.order")}
        stop(old)
        new = shop.worker("new")
        jobs[6] = app.enqueue_by_name("shop.order", {"order_id": 6})
        for order_id in jobs:
            app.emit(f"arrived:{order_id}")
        until(lambda: totals(shop.bills) == dict.fromkeys(jobs, 300), 60)
        assert finish(app, 0, jobs[0]) == 200
        stop(new)
        shop.worker("old-again", source=before)
        assert [finish(app, order_id, jobs[order_id]) for order_id in (1, 6)] == [200, 200]
        shop.worker("new-again")
        assert [finish(app, order_id, jobs[order_id]) for order_id in range(2, 6)] == [200] * 4
        assert [problem.kind for problem in app.status().problems if "flow" in problem.kind] == []
    assert totals(shop.bills) == dict.fromkeys(jobs, 800)
