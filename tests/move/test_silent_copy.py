"""A copy of a store sends nothing to its original's receivers.

The senders are found from the code, so a new one fails here until it has an entry in `SENDERS`.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

import relet
from relet import App
from relet.errors import Refused, StoreUnavailable
from relet.maintain.alerts import SendAlerts
from relet.maintain.store_alerts import StoreWatch
from relet.runtime.events import silent
from relet.store.port.store import Store
from tests.problems import situations
from tests.problems.situations import BusyShop
from tests.store.beds import Bed
from tests.store.conftest import bed, engine, postgres_bed
from tests.support.actions import act
from tests.support.receiver import Receiver
from tests.support.units import HOUR, MINUTE
from tests.support.waiting import until

__all__ = ["bed", "engine", "postgres_bed"]

SOURCE = Path(relet.__file__).parent


def send_due_alerts(shop: BusyShop, _receiver: Receiver) -> None:
    """Do what every worker and `relet web` do in the background."""
    situations.payments_fail(shop, 1)
    task = SendAlerts(shop.bed.open, shop.app.settings, shop.clock, silent, polls=True)
    for _ in range(2):
        shop.advance(MINUTE)
        task.run(shop.store)
        if task._thread is not None:
            task._thread.join()


def lose_the_store(shop: BusyShop, _receiver: Receiver) -> None:
    """Let `relet web` read the channels, and then fail to reach the store for an hour."""
    reachable = [shop.bed.open()]

    def open_once() -> Store:
        if not reachable:
            raise StoreUnavailable("The server is gone.")
        return reachable.pop()

    watch = StoreWatch(open_once, shop.app.settings, shop.clock, silent)
    for _ in range(4):
        watch.check()
        shop.advance(HOUR)


def send_test_alert(shop: BusyShop, _receiver: Receiver) -> None:
    with suppress(Refused):
        shop.app.alerts.test("chat")


def deliver_webhook(shop: BusyShop, receiver: Receiver) -> None:
    with App(settings=shop.app.settings.override({"webhook_allow": "127.0.0.1"})) as app:
        app.webhooks.add(receiver.url, ["job.dead"], name="hook")
        act(app, "webhooks.test", name="hook")
        with app.worker(poll="50ms") as worker:
            until(lambda: worker.status().awaits_adoption or receiver.received)


SENDERS: dict[str, Callable[[BusyShop, Receiver], None]] = {
    "maintain/alert_round.py": send_due_alerts,
    "maintain/store_alerts.py": lose_the_store,
    "operations/alerts.py": send_test_alert,
    "work/webhooks/delivery.py": deliver_webhook,
}
"""How to make each module send something."""


def modules_with(pattern: str) -> set[str]:
    files = (file for file in SOURCE.rglob("*.py") if re.search(pattern, file.read_text("utf-8")))
    return {file.relative_to(SOURCE).as_posix() for file in files}


def test_every_sender_is_started():
    assert {
        name for name in modules_with(r"import relet\.outbound|from relet\.outbound") if "outbound/" not in name
    } == {*SENDERS}


def test_only_the_outbound_package_can_reach_a_receiver():
    clients = modules_with(
        r"(?m)^\s*(import|from) (httpx|httpcore|h11|aiohttp|requests|smtplib|urllib\.request|http\.client)\b"
    )
    # These talk only to other processes of Relet.
    assert [name for name in clients if not name.startswith(("outbound/", "store/cluster/", "cli/"))] == []


@pytest.fixture
def shop(bed: Bed) -> Iterator[BusyShop]:
    with closing(BusyShop(bed)) as shop:
        yield shop
    bed.rows("update relet.origin set backed_up_at = null")


@pytest.mark.parametrize("engine", ["file", "postgres"], indirect=True)
@pytest.mark.parametrize("module", SENDERS)
def test_sender_is_silent_on_a_copy_until_it_is_adopted(shop: BusyShop, module: str):
    with Receiver() as receiver:
        shop.app.alerts.add("slack", receiver.url, name="chat", severity="warning")
        shop.bed.rows("update relet.origin set backed_up_at = 1")

        SENDERS[module](shop, receiver)
        assert receiver.connections == 0

        shop.store.adopt(nothing_lost=True)
        SENDERS[module](shop, receiver)
        assert receiver.received
