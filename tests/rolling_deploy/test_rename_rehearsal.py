"""Follow the guide's rename of a step with real workers, while orders keep arriving, and count the payments.

The renamed task and the named call are taken from the guide. The provider ignores a repeated idempotency key.
"""

import re
from collections import Counter
from contextlib import ExitStack

import pytest

from relet import App, JobFailed
from tests.docs.pages import ROOT, blocks_of
from tests.rolling_deploy.test_flow_rehearsal import CURRENT, Shop, stop
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, sources_of
from tests.upgrade.test_side_by_side import MixedDeployment

pytestmark = pytest.mark.system  # The last release comes from git.

GUIDE = ROOT / "docs/how-to/change-flows.md"
PURPOSES = ("deposit", "shipping", "gift", "fee", "rest")

CODE = """
import os
import time

from relet import App, Context, Flow

app = App()

{declaration}
    with open("requests", "a") as requests:
        requests.write(f"{{ctx.idempotency_key}} {{order_id}} {{os.getpid()}}\\n")
    while os.path.exists(f"hang-{{os.getpid()}}-{{order_id % 5}}"):
        open(f"hanging-{{os.getpid()}}", "w").close()
        time.sleep(0.01)
    return f"receipt-{{order_id}}"

@app.task
def refund(receipt: str) -> None:
    open("refunded", "w").close()

@app.task
def order(flow: Flow, order_id: int) -> str:
    first = 5 * order_id  # Each of an order's five payments has its own number.
    flow.step({function}.call(first), key="deposit", undo=refund)
    flow.run({function}.call(first + 1), key="shipping")
    flow.run_all({{"gift": {function}.call(first + 2)}})
    flow.start({function}.call(first + 3))
    flow.wait_for(f"approved:{{order_id}}")
    order_id = first + 4
    {last_step}
    flow.sleep(0.2)
    return "parcel"
"""

BEFORE = CODE.format(
    declaration="@app.task\ndef charge(ctx: Context, order_id: int) -> str:",
    function="charge",
    last_step="flow.step(charge.call(order_id))",
)


def renamed_as_in_guide() -> str:
    (declaration,) = (block.text for block in blocks_of(GUIDE) if "def charge_card" in block.text)
    (last_step,) = re.findall(r"`(flow\.step\(charge_card.*?)`", GUIDE.read_text("utf-8"))
    return CODE.format(declaration=declaration.removesuffix(" ..."), function="charge_card", last_step=last_step)


class RenamingShop(Shop):
    def install(self, flow: str) -> None:
        (self.deployment.folder / "shop.py").write_text(flow)

    def requests(self) -> list[tuple[str, int, int]]:
        """Return the idempotency key, the payment's number and the process of each request to the provider."""
        path = self.deployment.folder / "requests"
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [(key, int(number), int(pid)) for key, number, pid in map(str.split, lines)]

    def wait_for_new_payments(self, *workers) -> None:
        """Wait until each worker has begun a few new orders, and some of those wait for their approval."""
        first = 5 * len(self.jobs)

        def count(purpose: str, pids: set[int]) -> int:
            new = (number for _, number, pid in self.requests() if pid in pids and number >= first)
            return sum(PURPOSES[number % 5] == purpose for number in new)

        for worker in workers:
            until(lambda worker=worker: count("deposit", {worker.pid}) >= 3, 120)
        until(lambda: count("fee", {worker.pid for worker in workers}) >= 5, 120)

    def kill_during(self, purpose: str, worker) -> None:
        def is_hanging() -> bool:
            self.approve()
            return (self.deployment.folder / f"hanging-{worker.pid}").exists()

        (self.deployment.folder / f"hang-{worker.pid}-{PURPOSES.index(purpose)}").touch()
        until(is_hanging, 120)
        worker.kill()

    def payments(self) -> Counter:
        until(lambda: len({number for _, number, _ in self.requests()}) == 5 * len(self.jobs), 120)
        return Counter(number for _, number in {request[:2] for request in self.requests()})


@pytest.fixture(params=["sqlite", "postgres"])
def shop(request, tmp_path):
    is_sqlite = request.param == "sqlite"
    url = f"sqlite:///{tmp_path / 'jobs.db'}" if is_sqlite else request.getfixturevalue("migrated_pg_url")
    with ExitStack() as stack:
        shop = RenamingShop(MixedDeployment(url, tmp_path, stack), stack.enter_context(App(url)), None)
        assert shop.relet("migrate")[0] == 0
        yield shop


def test_each_payment_is_made_once_through_a_rename_kills_and_a_rollback(shop):
    worker = shop.deployment.worker
    shop.install(BEFORE)
    released = worker(sources_of(LAST_RELEASE), "last-release")
    with shop.taking_orders():
        shop.wait_for_new_payments(released)
        old = [worker(CURRENT, "old"), worker(CURRENT, "old-too")]
        stop(released)
        shop.wait_for_new_payments(*old)

        shop.install(renamed_as_in_guide())
        assert shop.check()[0] == 0
        new = [worker(CURRENT, "new"), worker(CURRENT, "new-too")]
        shop.wait_for_new_payments(*old, *new)
        shop.kill_during("deposit", old[0])
        shop.kill_during("rest", old[1])
        shop.wait_for_new_payments(*new)

        shop.install(BEFORE)
        assert shop.check()[0] == 0
        back = worker(CURRENT, "back")
        shop.wait_for_new_payments(*new, back)
        shop.kill_during("rest", new[0])
        shop.kill_during("deposit", new[1])
        shop.wait_for_new_payments(back)
    shop.finish_orders()
    assert shop.payments() == Counter(range(5 * len(shop.jobs)))
    assert len(shop.requests()) >= 5 * len(shop.jobs) + 4  # Each kill has repeated a request.
    assert not (shop.deployment.folder / "refunded").exists()


def deploy_over_waiting_orders(shop, code: str) -> None:
    shop.install(BEFORE)
    old = shop.deployment.worker(CURRENT, "old")
    with shop.taking_orders():
        shop.wait_for_new_payments(old)
    stop(old)
    shop.install(code)
    shop.deployment.worker(CURRENT, "new")


def test_rename_that_changes_the_task_name_holds_the_orders(shop):
    deploy_over_waiting_orders(shop, BEFORE.replace("charge", "charge_card"))
    first = shop.approve()[0]
    with pytest.raises(JobFailed, match="FlowHeld"):
        first.result(120)
    assert [number for _, number, _ in shop.requests()].count(0) == 1
    assert not (shop.deployment.folder / "refunded").exists()


def test_second_step_for_one_payment_pays_twice(shop):
    """This is the control, which shows that the rehearsal can notice a second payment."""
    deploy_over_waiting_orders(shop, BEFORE.replace("flow.sleep(0.2)", 'flow.step(charge.call(first), key="again")'))
    shop.finish_orders()
    assert max(shop.payments().values()) == 2
