"""Real workers are killed and frozen at each point of a run and of a relay. No row is lost or repeated."""

import os
import signal
import sys
import time
from collections import Counter
from contextlib import closing, suppress

import pytest

from relet import App
from tests.atomic.faulty_shop import RELAY_POINTS, RUN_POINTS, make_shop
from tests.contrib.programs import Folder
from tests.docs.pages import ROOT
from tests.support import warm
from tests.support.apps import app_with
from tests.support.commands import migrate
from tests.support.waiting import until

LEASE_S = 2
BACKLOG = 150


class Fleet:
    """Three workers. A dead one is replaced, and a frozen one is woken after its lease has expired."""

    def __init__(self, path, **variables):
        self._path = path
        self._variables = Folder(path, PYTHONPATH=str(ROOT), **variables).variables
        self._log = (path / "workers.log").open("wb")
        self._frozen_since = {}
        (path / "armed").mkdir()
        (path / "fired").mkdir()
        self._workers = [self._start() for _ in range(3)]

    def arm(self, points, signals=("SIGKILL", "SIGSTOP")):
        for point in points:
            for name in signals:
                (self._path / "armed" / f"{name} {point}").touch()

    def tend(self):
        """Replace and wake workers. Return whether every fault has happened and is over."""
        self._workers = [worker if worker.poll() is None else self._start() for worker in self._workers]
        is_armed = any((self._path / "armed").iterdir())
        for fired in (self._path / "fired").glob("SIGSTOP *"):
            if time.monotonic() - self._frozen_since.setdefault(fired, time.monotonic()) > LEASE_S + 1:
                with suppress(ProcessLookupError):
                    os.kill(int(fired.name.split()[1]), signal.SIGCONT)
                fired.unlink()
        return not (is_armed or any((self._path / "fired").glob("SIGSTOP *")))

    def close(self):
        for worker in self._workers:
            with suppress(ProcessLookupError):
                os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()
        self._log.close()
        print((self._path / "workers.log").read_text())

    def _start(self):
        command = [sys.executable, "-m", "relet", "worker", "-A", "tests.atomic.faulty_shop:app", "--slots", "3"]
        options = ["--lease", f"{LEASE_S}s", "--log-level", "warning"]
        how = {"cwd": self._path, "env": self._variables, "stderr": self._log, "start_new_session": True}
        return warm.Popen([*command, *options], **how)


class Orders:
    def __init__(self, shop):
        self.shop = shop
        self.committed = []
        self._count = 0

    def place(self):
        """Place an order, of which every fifth is rolled back."""
        self._count += 1
        commits = self._count % 5 != 0
        self.shop.request(lambda: self.shop.enqueue(self.shop.payment, self._count), commits=commits)
        self.committed += [self._count] if commits else []

    def are_done(self):
        def is_relayed():
            return not self.shop.count("jobs_outbox")

        counts = is_relayed() and self.shop.app.jobs.counts()
        return counts and not any(count for state, count in counts.items() if not state.ended) and is_relayed()

    def faults(self):
        """Return the rows that are extra, and those that are missing."""
        expected = Counter(f"{kind} {n}" for n in self.committed for kind in ("payment", "parcel"))
        found = Counter(self.shop.entries())
        return list(found - expected), list(expected - found)


def run_through_faults(orders, fleet):
    def place_and_tend():
        orders.place()
        return fleet.tend()

    until(place_and_tend, 150, pause=0.3)
    until(lambda: fleet.tend() and orders.are_done(), 150, pause=0.2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("orm", "database", "is_encrypted"),
    [
        ("django", "the store's", False),
        ("async", "postgres", True),
        pytest.param("django", "mariadb", True, marks=pytest.mark.system),
        pytest.param("sqlalchemy", "mariadb", False, marks=pytest.mark.system),
    ],
)
def test_no_row_is_lost_or_repeated(orm, database, is_encrypted, new_migrated_pg_url, key, request, tmp_path):
    store = new_migrated_pg_url
    fixtures = {"postgres": "pg_url", "mariadb": "mariadb_url"}
    url = request.getfixturevalue(fixtures[database]) if database in fixtures else store
    keys = {"keys": key} if is_encrypted else {}
    variables = {"RELET_URL": store, "SHOP_ORM": orm, "SHOP_URL": url, "SHOP_IS_ATOMIC": "1"}
    with (
        app_with(store, **keys) as app,
        closing(make_shop(app, orm, url, creates_tables=True)) as shop,
    ):
        orders = Orders(shop)
        for _ in range(BACKLOG):
            orders.place()
        with closing(Fleet(tmp_path, **variables, **({"RELET_KEYS": key} if keys else {}))) as fleet:
            fleet.arm(RUN_POINTS if url == store else RUN_POINTS + RELAY_POINTS)
            run_through_faults(orders, fleet)

        assert orders.faults() == ([], [])
        assert app.dead.list() == []


@pytest.mark.slow
def test_control_without_the_option_repeats_a_row(new_migrated_pg_url, pg_url, tmp_path):
    variables = {"RELET_URL": new_migrated_pg_url, "SHOP_ORM": "django", "SHOP_URL": pg_url, "SHOP_IS_ATOMIC": ""}
    with (
        App(new_migrated_pg_url) as app,
        closing(make_shop(app, "django", pg_url, is_atomic=False, creates_tables=True)) as shop,
        closing(Fleet(tmp_path, **variables)) as fleet,
    ):
        fleet.arm(["in the task"], ["SIGKILL"])
        run_through_faults(orders := Orders(shop), fleet)

        extra, missing = orders.faults()
        assert extra
        assert not missing


@pytest.mark.slow
def test_orders_that_are_placed_during_an_outage_of_the_store_run_once_afterwards(own_pg, pg_url, tmp_path):
    migrate(store := own_pg.url(own_pg.create_database()))
    variables = {"RELET_URL": store, "SHOP_ORM": "sqlalchemy", "SHOP_URL": pg_url, "SHOP_IS_ATOMIC": "1"}
    with (
        App(store) as app,
        closing(make_shop(app, "sqlalchemy", pg_url, creates_tables=True)) as shop,
        closing(Fleet(tmp_path, **variables)) as fleet,
    ):
        orders = Orders(shop)
        until(lambda: orders.place() or shop.entries())
        own_pg.kill()
        for _ in range(BACKLOG):
            orders.place()
        own_pg.start()
        run_through_faults(orders, fleet)

        assert orders.faults() == ([], [])
