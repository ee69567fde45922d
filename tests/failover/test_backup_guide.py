"""Follow the printed steps of the guide to backups with a Django shop: a restore, and a copy for staging."""

import json
import os
import re
import shlex
import shutil
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from uuid import UUID

import pytest

from tests.contrib.programs import TIMEOUT_S, Folder
from tests.docs.pages import ROOT
from tests.move.office import run_sql
from tests.support.postgres import find_binaries
from tests.support.receiver import Receiver
from tests.support.units import DAY
from tests.support.waiting import until

GUIDE = (ROOT / "docs/how-to/backups.md").read_text()
CONFIRMED = ("jobs cancel", "detach", "adopt --nothing-lost")
BACKUP = "/backup/relet-20260301T020000Z-5f0c2a91"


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

    def restore(self, backup: Path, *, adopts: bool = True) -> None:
        sections = {".db": "SQLite", ".dump": "PostgreSQL"}
        section = "Your whole PostgreSQL database" if backup.name == "shop.dump" else sections[backup.suffix]
        commands = [each for block in commands_under(section) for each in block if adopts or each != "relet adopt"]
        self.type(commands, dict.fromkeys(("shop.dump", BACKUP + backup.suffix), str(backup)))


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

SHIPPED = range(1, 21)
"""These orders are shipped after the backup, which is taken while workers charge them."""
APPROVED = 1042
"""The guide's example. This order was approved after the backup, and has not been shipped."""
ABANDONED = 99
"""This order is never approved, and needs its refund."""
WORKER = ("-m", "django", "relet", "worker", "--lease", "5s", "--slots", "2")


@contextmanager
def two_workers(shop: Shop) -> Iterator[None]:
    with shop.folder.running(*WORKER), shop.folder.running(*WORKER):
        yield


def held_flows(shop: Shop) -> dict[int, str]:
    """Return the id of each order's flow whose wait a restore keeps open."""
    held = "select j.id, j.args from relet.step s join relet.job j on j.id = s.job_id where s.early_event = 3"
    return {json.loads(args)["order"]: str(UUID(bytes=job_id)) for job_id, args in run_sql(shop.url, held)}


def back_up_under_load(shop: Shop, *, is_whole: bool) -> Path:
    """Return a backup in which some flows wait, some have not begun, and a worker is alive. Then ship the orders."""
    with two_workers(shop):
        shop.python(f"for order in {APPROVED, ABANDONED, *SHIPPED[:10]}: checkout.enqueue(order)")
        until(lambda: shop.orders("charged"))
        shop.python(f"for order in {SHIPPED[10:]}: checkout.options(delay=order - 10).enqueue(order)")
        backup = shop.back_up(is_whole=is_whole)
        shop.python(f"for order in {SHIPPED}: app.emit(f'approved:{{order}}')")
        until(lambda: shop.orders("shipped") == Counter(SHIPPED), 60, 0.2)
    shop.python(f"app.emit('approved:{APPROVED}')")
    return backup


def run_until_all_have_timed_out(shop: Shop, is_done: Callable[[], object]) -> None:
    with two_workers(shop):
        until(
            lambda: len(run_sql(shop.url, "select 1 from relet.step where kind = 'wait'")) == len(SHIPPED) + 2, 60, 0.2
        )
    shop.let_days_pass(2)
    with two_workers(shop):
        until(is_done, 60, 0.2)


@pytest.mark.system
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("engine", "is_whole"),
    [pytest.param("sqlite", True, marks=pytest.mark.smoke), ("postgres", False), ("postgres", True)],
    ids=["sqlite", "postgres store", "postgres database"],
)
def test_restore_by_the_guide_refunds_no_shipped_order(production: Shop, is_whole: bool):
    shop = production
    (status, why), (emit, skip, cancel), _ = commands_under("After a restore")
    backup = back_up_under_load(shop, is_whole=is_whole)

    shop.restore(backup)
    run_until_all_have_timed_out(shop, lambda: len(held_flows(shop)) == len(SHIPPED) + 2)

    assert not shop.orders("refunded")
    held = held_flows(shop)
    assert "22 flows of shop.checkout kept waiting" in shop.type([status])
    assert "relet flows skip" in shop.type([why], {"ID": held[ABANDONED]})
    shop.type([emit])
    shop.type([skip], {"ID": held[ABANDONED], "approved:1042": f"approved:{ABANDONED}"})
    shop.type([cancel.replace("ID", " ".join(held[order] for order in SHIPPED))])
    shop.let_days_pass(31)
    shop.work()

    assert shop.orders("refunded") == Counter([ABANDONED])
    assert shop.orders("shipped") == Counter([*SHIPPED, APPROVED])
    assert run_sql(shop.url, "select count(*), count(distinct number) from payment") == [(22, 22)]
    charges = {call for call in shop.calls() if call[0].startswith("charged")}
    assert len(charges) == 22, "a repeated charge has the same idempotency key"


@pytest.mark.system
@pytest.mark.timeout(400)
@pytest.mark.parametrize("engine", ["sqlite"])
def test_restore_that_claims_to_have_lost_nothing_refunds_shipped_orders(production: Shop):
    """The control, which shows that the holds are what prevents the refunds."""
    *_, end_holds = commands_under("After a restore")
    production.restore(back_up_under_load(production, is_whole=False))

    production.type(end_holds)

    everything = Counter([*SHIPPED, APPROVED, ABANDONED])
    run_until_all_have_timed_out(production, lambda: production.orders("refunded") == everything)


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
    if backup.suffix == ".db":
        shutil.copy(backup, shop.path / "jobs.db")
    else:
        shop.restore(backup, adopts=False)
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
def test_copy_that_is_not_detached_runs_and_sends_nothing(staging: Shop, receiver: Receiver):
    assert "relet adopt" in staging.relet("worker", "--burst", status=4)
    assert "relet adopt" in staging.relet("alerts", "test", "slack", status=4)

    assert not staging.calls()
    assert not receiver.received
