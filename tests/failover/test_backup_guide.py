"""Follow the printed steps of the guide to backups with a Django shop: a restore, and a copy for staging.

Each rehearsal has a control, which leaves the guide's precautions out.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from relet import App, Cancel, Flow
from relet.testing import relet_test
from tests.contrib.programs import TIMEOUT_S, Folder
from tests.docs.pages import ROOT
from tests.move.office import run_sql
from tests.support.postgres import find_binaries
from tests.support.receiver import Receiver
from tests.support.units import DAY

GUIDE = (ROOT / "docs/how-to/backups.md").read_text()
CONFIRMED = ("jobs snooze", "jobs cancel", "detach")


def commands_under(heading: str) -> list[list[str]]:
    """Return the commands of each block in a section of the guide."""
    section = GUIDE.partition(f"# {heading}\n")[2].partition("\n#")[0]
    return [re.findall(r"(?m)^\$ (.+)$", block) for block in re.findall(r"(?s)```console\n(.*?)```", section)]


class Shop:
    """One installation of the shop, whose store is in Django's database."""

    def __init__(self, path: Path, url: str, **variables: str) -> None:
        path.mkdir(exist_ok=True)
        self.path = path
        self.url = url
        django = {"DJANGO_SETTINGS_MODULE": "tests.failover.django_shop", "PYTHONPATH": str(ROOT), "SHOP_URL": url}
        self.folder = Folder(path, PATH=f"{find_binaries()}{os.pathsep}{os.environ['PATH']}", **django, **variables)

    def relet(self, *words: str, status: int = 0) -> str:
        return self.folder.python("-m", "django", "relet", *words, status=status)

    def python(self, code: str) -> None:
        self.folder.python("-c", f"import django; django.setup()\nfrom tests.failover.django_tasks import *\n{code}")

    def type(self, commands: list[str], replacements: dict[str, str] | None = None) -> str:
        """Run commands of the guide with this installation's values, and confirm those that ask."""
        output = ""
        for command in commands:
            words = [({"$RELET_URL": self.url} | (replacements or {})).get(word, word) for word in shlex.split(command)]
            if words[0] == "relet":
                output += self.relet(*words[1:], *["--yes"] * command.removeprefix("relet ").startswith(CONFIRMED))
            else:
                subprocess.run(words, cwd=self.path, env=self.folder.variables, timeout=TIMEOUT_S, check=True)
        return output

    def work(self) -> None:
        self.relet("worker", "--burst")

    def let_days_pass(self, days: int) -> None:
        for table, column in (("step", "due_at"), ("scheduled", "run_at"), ("waiting", "run_at")):
            run_sql(self.url, f"update relet.{table} set {column} = {column} - :us", us=days * DAY)

    def calls(self) -> list[tuple[str, str]]:
        """Return each call to the outside world, with its idempotency key."""
        file = self.path / "effects.txt"
        return re.findall("(.+)\t(.+)", file.read_text()) if file.exists() else []

    def orders(self, effect: str) -> Counter[int]:
        return Counter(int(what.split()[1]) for what, _ in self.calls() if what.startswith(effect))

    def back_up(self, *, is_whole: bool) -> Path:
        if is_whole and self.url.startswith("postgres"):
            self.type(["pg_dump -Fc -f shop.dump $RELET_URL"])
            return self.path / "shop.dump"
        self.type(*commands_under("Back up"), {"/backup": "backup"})
        return next(self.path.glob("backup/relet-*"))

    def restore(self, backup: Path) -> None:
        if backup.suffix == ".db":
            shutil.copy(backup, self.path / "jobs.db")
            for name in re.findall("`(jobs.db-.+?)`", GUIDE):
                (self.path / name).unlink(missing_ok=True)
        elif backup.name == "shop.dump":
            for commands in commands_under("Your whole PostgreSQL database"):
                self.type(commands, {"shop.dump": str(backup)})
        else:
            self.type(*commands_under("PostgreSQL"), {"/backup/relet-20260301T020000Z.dump": str(backup)})


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as receiver:
        yield receiver


@pytest.fixture
def production(engine: str, receiver: Receiver, tmp_path: Path, request: pytest.FixtureRequest) -> Shop:
    url = f"sqlite:///{tmp_path}/production/jobs.db" if engine == "sqlite" else request.getfixturevalue("pg_url")
    shop = Shop(tmp_path / "production", url)
    shop.folder.python("-m", "django", "migrate")
    run_sql(url, "create table payment (number integer)")
    shop.python(f"app.webhooks.add({receiver.url!r}, events=['job.succeeded', 'job.cancelled'])")
    return shop


# ── A restore ──

SHIPPED = 1042
"""The guide's example. The operator knows that this order was shipped after the backup."""
OVERLOOKED = 2
"""This order was shipped too, which the operator learns only in the review."""
NOT_BEGUN = 3
"""The same, but its flow had not begun at the time of the backup."""
APPROVED = 4
"""This order was approved after the backup, and has not been shipped."""
ABANDONED = 5
"""This order is never approved, and needs its refund."""


def lose_two_days(shop: Shop, *, is_whole: bool) -> None:
    shop.python(f"for order in {SHIPPED, OVERLOOKED, APPROVED, ABANDONED}: checkout.enqueue(order)")
    shop.work()
    shop.python(f"checkout.enqueue({NOT_BEGUN}); app.schedules.upsert('report', newsletter.call(), cron='0 3 29 2 *')")
    backup = shop.back_up(is_whole=is_whole)
    shop.python(f"for order in {SHIPPED, OVERLOOKED, NOT_BEGUN}: app.emit(f'approved:{{order}}')")
    shop.work()
    shop.python(f"app.emit('approved:{APPROVED}')")
    assert shop.orders("shipped") == Counter([SHIPPED, OVERLOOKED, NOT_BEGUN])
    shop.restore(backup)
    shop.let_days_pass(2)


def review(shop: Shop, inspect: list[str], decide: list[str]) -> set[int]:
    """Cancel or release each held undo job, and return the orders that were held."""
    held = set()
    for undo_id in re.findall(r"(?m)^[0-9a-f-]{36}", shop.type(inspect[:1])):
        (flow_id,) = re.findall(r"([0-9a-f-]{36}) .* shop.checkout$", shop.type(inspect[1:], {"ID": undo_id}), re.M)
        order = json.loads(shop.relet("jobs", "show", flow_id, "--json", "--quiet"))["job"]["args"]["order"]
        held.add(order)
        shop.type(decide[:1] if order in shop.orders("shipped") else decide[1:], {"ID": undo_id})
    return held


@pytest.mark.system
@pytest.mark.parametrize(
    ("engine", "is_whole"),
    [pytest.param("sqlite", True, marks=pytest.mark.smoke), ("postgres", False), ("postgres", True)],
    ids=["sqlite", "postgres store", "postgres database"],
)
def test_restore_by_the_guide_refunds_no_shipped_order(production: Shop, is_whole: bool):
    shop = production
    (hold,) = commands_under("Back up, restore and copy")
    prepare, drop_missed_runs, inspect, decide = commands_under("Review the restored work")
    lose_two_days(shop, is_whole=is_whole)

    shop.type(hold + prepare + drop_missed_runs)
    shop.python(f"app.emit('approved:{APPROVED}')")
    shop.work()
    shop.type(hold)
    shop.let_days_pass(3)
    shop.work()
    assert not shop.orders("refunded")
    assert review(shop, inspect, decide) == {OVERLOOKED, NOT_BEGUN, ABANDONED}
    shop.let_days_pass(31)
    shop.work()

    assert shop.orders("refunded") == Counter([ABANDONED])
    assert shop.orders("shipped") == Counter([SHIPPED, OVERLOOKED, NOT_BEGUN, APPROVED])
    assert run_sql(shop.url, "select count(*), count(distinct number) from payment") == [(5, 5)]
    # The atomic step of this order ran after the backup. It runs again only if its receipt was lost too.
    keys = [{key for what, key in shop.calls() if what == f"{effect} {NOT_BEGUN}"} for effect in ("charged", "mailed")]
    assert (shop.orders("charged")[NOT_BEGUN], *map(len, keys)) == ((2, 1, 2) if is_whole else (1, 1, 1))


@pytest.mark.system
@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_restore_without_the_guides_steps_refunds_shipped_orders(production: Shop):
    lose_two_days(production, is_whole=False)

    production.work()
    production.let_days_pass(3)
    production.work()

    assert production.orders("refunded") == Counter([SHIPPED, OVERLOOKED, NOT_BEGUN, APPROVED, ABANDONED])


def test_held_undo_blocks_its_order_key_until_the_hold_ends():
    app = App()
    effects = []

    @app.task
    def charge(order: int) -> int:
        effects.append(f"charged {order}")
        return order

    @app.task
    def refund(order: int) -> None:
        effects.append(f"refunded {order}")

    @app.task(name="shop.checkout", order="customer")
    def checkout(flow: Flow, order: int) -> None:
        flow.step(charge.call(order), undo=refund)
        if not flow.wait_for("approved", bool, timeout="1d"):
            raise Cancel("not approved in time")

    with relet_test(app) as t:
        checkout.enqueue(1)
        checkout.enqueue(2)
        t.run_until_idle()
        app.jobs.snooze_all("30d", task="shop.checkout.undo")
        for days, expected in ((29, ["charged 1"]), (1, ["charged 1", "refunded 1", "charged 2"])):
            t.advance(f"{days}d")
            t.run_until_idle()
            assert effects == expected


# ── A copy ──


@pytest.fixture
def staging(production: Shop, receiver: Receiver, tmp_path: Path, request: pytest.FixtureRequest) -> Shop:
    """A copy of production's whole database, in which two days have passed."""
    production.python("checkout.enqueue(1)")
    production.work()
    production.relet("alerts", "add", "slack", f"{receiver.url}/alert", "--no-test")
    production.python(
        f"ship.options(notify='{receiver.url}/notify').enqueue(2)\n"
        "app.schedules.upsert('subscription', charge.call(3), every='1s')"
    )
    backup = production.back_up(is_whole=True)
    receiver.received.clear()
    if backup.suffix == ".db":
        shop = Shop(tmp_path / "staging", f"sqlite:///{tmp_path}/staging/jobs.db")
    else:
        shop = Shop(tmp_path / "staging", request.getfixturevalue("new_migrated_pg_url"))
    shop.restore(backup)
    shop.let_days_pass(2)
    return shop


@pytest.mark.system
@pytest.mark.parametrize(
    ("engine", "variable"),
    [pytest.param("sqlite", "RELET_COPY_NAME", marks=pytest.mark.smoke), ("postgres", "SHOP_STAGE")],
    ids=["sqlite with the variable", "postgres with Django's settings"],
)
def test_copy_by_the_guide_runs_only_its_own_jobs(production: Shop, staging: Shop, receiver: Receiver, variable: str):
    (refresh,) = commands_under("Make a copy for staging")
    address = staging.url.removeprefix("sqlite:///").rpartition("@")[2]
    staging.folder.variables[variable] = production.folder.variables[variable] = "staging"
    assert "not the address that you gave" in production.relet("detach", address, "--yes", status=4)
    assert "relet detach" in staging.relet("worker", "--burst", status=2)
    staging.folder.python("-m", "django", "migrate")
    assert "checked 1 flow" in staging.relet("flows", "check")

    staging.type(refresh, {"staging-db:5432/shop": address})
    staging.python("checkout.enqueue(7); app.emit('approved:7')")
    staging.type(refresh, {"staging-db:5432/shop": address})
    staging.work()

    assert sorted(what for what, _ in staging.calls()) == ["charged 7", "mailed 7", "shipped 7"]
    assert run_sql(staging.url, "select number from payment order by 1") == [(1,), (7,)]
    assert not receiver.received
    assert run_sql(production.url, "select count(*) from relet.ready") == [(1,)]


@pytest.mark.system
@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_copy_that_is_not_detached_acts_as_production(staging: Shop, receiver: Receiver):
    staging.work()

    assert {what for what, _ in staging.calls()} >= {"refunded 1", "shipped 2", "charged 3"}
    assert {message.path for message in receiver.received} >= {"/hook", "/hook/notify"}
