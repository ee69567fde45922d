"""Follow the manual from 0.9.0 to this one, back, and forward again, under load, and count the effects.

Each deploy has a worker of Relet, a worker of Celery and a producer. An order's flow needs two events, and gets one after
each switch, so that it begins, goes on and ends or is undone under different releases.
"""

import os
import re
import shutil
import subprocess
from collections import Counter
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import NamedTuple

import pytest

from relet import App
from relet.errors import UsageError
from tests.docs.pages import ROOT, blocks_of
from tests.support.postgres import find_binaries
from tests.support.waiting import WAIT_SECONDS, until
from tests.upgrade.sources import RELEASE_0_9, sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # That release comes from git.

CURRENT = ROOT / "src"
GUIDE = ROOT / "docs/how-to/upgrade.md"

CAUSES = {
    "placed": ("reserve", "confirm", "index", "remind"),
    "approved": ("charge", "pack"),
    "inspected": ("ship",),
    "damaged": ("refund", "release"),
}
"""What a producer does for an order, and the effects that must follow exactly once."""


class Entry(NamedTuple):
    effect: str
    subject: str
    """An order such as "ada-2-15", a customer, or a deploy."""
    deploy: str

    @property
    def customer(self) -> str:
        return self.subject.partition("-")[0]


class Deploy(NamedTuple):
    name: str
    producer: "subprocess.Popen[bytes]"
    workers: "list[subprocess.Popen[bytes]]"


class Shop:
    def __init__(self, deployment: MixedDeployment, app: App) -> None:
        self.deployment = deployment
        self.app = app
        """Runs this release, and so must not be used before the migration."""
        self.old = sources_of(RELEASE_0_9)
        self.deploy: Deploy | None = None
        self._ledger = deployment.folder / "ledger"
        self._ledger.touch()
        self._customers = deployment.folder / "customers"
        self._deploy_numbers = count(1)
        shutil.copy(Path(__file__).with_name("orders.py"), deployment.folder / "shop.py")

    def start(self, source: Path, name: str, *argv: str, deploy: str = "") -> "subprocess.Popen[bytes]":
        variables = {"DEPLOY": deploy, "CELERY_LOADER": "relet.contrib.celery:Loader", "RELET_POLL": "200ms"}
        if source == CURRENT:
            variables["DECLARES_CUSTOMERS"] = "1"
        return self.deployment.start(source, name, *argv, **variables)

    def run(self, source: Path, command: str) -> None:
        status = self.start(source, "command", "-m", *command.split()).wait(WAIT_SECONDS)
        output = "".join((self.deployment.folder / f"command.{end}").read_text() for end in ("out", "log"))
        assert status == 0, f"{command}: {output}"

    # ── the manual's steps ──

    def upgrade(self) -> None:
        assert "`relet backup /backup` with the old version" in GUIDE.read_text("utf-8")
        self.run(self.old, f"relet backup {self.deployment.folder}/backup-{self.deploy.name}")
        (commands,) = [block.text for block in blocks_of(GUIDE) if "relet migrate plan" in block.text]
        for command in re.findall(r"\$ (.+?) +#", commands):
            self.run(CURRENT, command.replace("-A shop", "-A shop:app"))  # The module also has a Celery.
        self.switch_to(CURRENT)

    def go_back(self) -> None:
        steps = GUIDE.read_text("utf-8").partition("### Go back")[2]
        self.run(self.old, re.findall(r"`(relet migrate .+?)`", steps)[0])
        for customer in self.paused():
            for command in commands_for_going_back("pause", customer):
                self.run(self.old, command)
        self.switch_to(self.old)

    def switch_to(self, source: Path) -> None:
        """Start the processes of a release, let both deploys share some work, and stop the earlier one."""
        earlier, name = self.deploy, str(next(self._deploy_numbers))
        celery = "-m celery -A shop:celery worker --pool threads --concurrency 2 --loglevel warning"
        workers = [
            self.start(source, f"worker-{name}", *["-m", "relet", "worker", "-A", "shop:app"], deploy=name),
            self.start(source, f"celery-{name}", *celery.split(), "--hostname", name, deploy=name),
        ]
        producer = self.start(source, f"producer-{name}", "-c", "import shop; shop.produce()", deploy=name)
        self.deploy = Deploy(name, producer, workers)
        until(lambda: {"placed", "reserve", "remind"} <= {one.effect for one in self.ledger() if one.deploy == name})
        if earlier:
            waiting = self.unfinished_orders()
            self.send_next_events(waiting[::2])
            self.stop_producer(earlier)
            until(self.has_waiting_items)
            self.stop_workers(earlier)
            self.send_next_events(waiting[1::2])
            (self.deployment.folder / f"{earlier.name}.ended").touch()
        self.work()

    def stop_producer(self, deploy: Deploy) -> None:
        deploy.producer.communicate(timeout=WAIT_SECONDS)
        assert deploy.producer.returncode == 0

    def stop_workers(self, deploy: Deploy) -> None:
        for worker in deploy.workers:
            worker.terminate()
        assert [worker.wait(WAIT_SECONDS) for worker in deploy.workers] == [0, 0]

    # ── the load ──

    def add_customers(self, *customers: str) -> None:
        with self._customers.open("a") as file:
            file.write(f"{' '.join(customers)}\n")

    def work(self) -> None:
        """Wait for a further order of each customer, and for all effects that are due by then."""
        before = len(self.ledger())
        customers = set(self._customers.read_text().split())
        until(lambda: {one.customer for one in self.ledger()[before:] if one.effect == "placed"} >= customers)
        paused = self.paused()
        due = {(effect, order) for effect, order in self.expected() if order.partition("-")[0] not in paused}
        self.await_effects(due)

    def await_effects(self, effects: set[tuple[str, str]]) -> None:
        try:
            until(lambda: effects <= self.effects().keys())
        except AssertionError:
            pytest.fail(f"These effects are missing: {sorted(effects - self.effects().keys())}")

    def has_waiting_items(self) -> bool:
        """Return whether items wait for their chunk, in the store or in a worker of 0.9.0."""
        return any(
            self.app.jobs.list(task="shop.index", customer="ada", state=state) for state in ("scheduled", "running")
        )

    def unfinished_orders(self) -> list[str]:
        events = Counter(one.subject for one in self.ledger() if one.effect in CAUSES)
        return [order for order, number in events.items() if number < 3]

    def send_next_events(self, orders: list[str]) -> None:
        """Let the producer approve each new order, and report on the parcel of each approved one."""
        approved = {one.subject for one in self.ledger() if one.effect == "approved"}
        parcels = [order for order in orders if order in approved]
        events = {
            "approved": [order for order in orders if order not in approved],
            "inspected": parcels[::2],
            "damaged": parcels[1::2],
        }
        self.deploy.producer.stdin.write("".join(f"{name} {' '.join(to)}\n" for name, to in events.items()).encode())
        self.deploy.producer.stdin.flush()
        sent = {(name, order) for name, to in events.items() for order in to}
        until(lambda: sent <= {(one.effect, one.subject) for one in self.ledger()})

    def finish(self) -> None:
        """Stop placing orders, and let all of them end."""
        self.stop_producer(self.deploy)
        (self.deployment.folder / f"{self.deploy.name}.ended").touch()
        for event in ("approved", "inspected"):
            sent = {one.subject for one in self.ledger() if one.effect == event}
            for order in set(self.unfinished_orders()) - sent:
                self.record(event, order)
                self.app.emit(f"{event}:{order}")
        self.await_effects(set(self.expected()))
        until(
            lambda: not any(self.app.jobs.list(state=state) for state in ("ready", "scheduled", "waiting", "running"))
        )
        self.stop_workers(self.deploy)

    # ── the ledger ──

    def record(self, effect: str, subject: str) -> None:
        with self._ledger.open("a") as ledger:
            ledger.write(f"{effect} {subject} test\n")

    def ledger(self) -> list[Entry]:
        return [Entry(*line.split()) for line in self._ledger.read_text().split("\n")[:-1]]

    def paused(self) -> set[str]:
        ledger = self.ledger()
        resumed = {one.subject for one in ledger if one.effect == "resumed"}
        return {one.subject for one in ledger if one.effect == "paused"} - resumed

    def expected(self) -> Counter:
        return Counter((effect, one.subject) for one in self.ledger() for effect in CAUSES.get(one.effect, ()))

    def effects(self) -> Counter:
        others = {*CAUSES, "paused", "resumed"}
        return Counter((one.effect, one.subject) for one in self.ledger() if one.effect not in others)


def commands_for_going_back(verb: str, customer: str) -> list[str]:
    steps = (ROOT / "CHANGELOG.md").read_text("utf-8").partition("### To go back")[2].partition("\n#")[0]
    return [command.replace(" 7", f" {customer}") for command in re.findall(rf"`(relet customers {verb} 7.*?)`", steps)]


def effects_during_pauses(ledger: list[Entry]) -> tuple[int, list[Entry]]:
    """Return how many effects were caused during their customer's pause, and those that did not wait for its end."""
    paused, held, early = set(), set(), []
    for one in ledger:
        if one.effect == "paused":
            paused.add(one.subject)
        elif one.effect == "resumed":
            paused.remove(one.subject)
        elif one.customer in paused and one.effect in CAUSES:
            held |= {
                (effect, one.subject) for effect in CAUSES[one.effect] if effect != "remind"
            }  # Celery has no customers.
        elif one.customer in paused and (one.effect, one.subject) in held:
            early.append(one)
    return len(held), early


@pytest.fixture
def shop(deployment: MixedDeployment, monkeypatch: pytest.MonkeyPatch):
    if deployment.url.startswith("postgres"):  # `pg_dump` must be as new as the server.
        monkeypatch.setenv("PATH", str(find_binaries()), prepend=os.pathsep)
    with closing(App(deployment.url)) as app:  # The store has no tables yet.
        yield Shop(deployment, app)


@pytest.mark.timeout(600)  # It starts about 35 processes, which takes minutes on a busy machine.
def test_nothing_is_lost_repeated_or_undone_by_an_upgrade_a_rollback_and_another_upgrade(shop: Shop):
    customers = shop.app.customers
    shop.run(shop.old, "relet migrate")
    shop.add_customers("ada", "bob", "cy")
    shop.switch_to(shop.old)
    shop.run(shop.old, "relet customers pause bob")
    shop.record("paused", "bob")
    shop.work()

    shop.upgrade()
    shop.add_customers("dee", "eve")
    shop.work()
    with pytest.raises(UsageError, match=r"--field args\.customer_id"):  # This customer has flows of 0.9.0.
        customers.pause("cy")
    customers.pause("cy", field="args.customer_id")
    for customer in ("cy", "dee", "eve"):
        customers.pause(customer)
        shop.record("paused", customer)
    shop.work()

    shop.go_back()
    shop.record("resumed", "eve")
    for command in commands_for_going_back("resume", "eve"):
        shop.run(shop.old, command)
    shop.work()

    shop.upgrade()
    for customer in ("bob", "cy", "dee"):
        shop.record("resumed", customer)
        customers.resume(customer)
    customers.resume("cy", field="args.customer_id")
    shop.finish()

    canvases = Counter((effect, deploy) for effect in ("count", "settle", "count+settle") for deploy in "1234")
    assert shop.effects() == shop.expected() + canvases
    held, early = effects_during_pauses(shop.ledger())
    assert (held > 0, early) == (True, [])
    undone_by = {one.deploy for one in shop.ledger() if one.effect == "refund"}
    assert undone_by >= {"3", "4"}
    assert shop.app.jobs.list(state="dead") == []
    assert customers.holds() == []
    logs = [line for log in set(shop.deployment.logs) for line in log.read_text().splitlines()]
    assert [line for line in logs if "ERROR" in line or "Traceback" in line] == []
