"""The application's PostgreSQL is switched over while atomic jobs and the outbox are busy.

No job may die, hang or write twice. The workers are real processes with the default settings, one for each kind of pool.
"""

import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest
from sqlalchemy.exc import DBAPIError
from sqlalchemy.pool import NullPool

from relet import App
from tests.atomic.orms import SqlalchemyShop
from tests.contrib.programs import Folder
from tests.docs.pages import ROOT
from tests.failover.pair import Pair, run, server_pair, start_as_standby
from tests.failover.shop import POOLS, declare_tasks
from tests.support.commands import migrate
from tests.support.sqlite import put_database
from tests.support.waiting import until

pytestmark = [pytest.mark.system, pytest.mark.skipif(sys.platform != "linux", reason="drops packets with a filter")]

RECOVERY_S = 150
"""Far less than the quarter of an hour for which the kernel waits for a silent server."""


def returns_as_a_replica(pair: Pair) -> None:
    pair.old.stop()
    pair.promote()
    start_as_standby(pair.old, pair.new)
    time.sleep(10)


def stays_readable(pair: Pair) -> None:
    """The old primary keeps its idle connections, and never sees the new one's rows, as after a blue/green upgrade."""
    pair.old.make_read_only()
    run(
        pair.old,
        "select pg_terminate_backend(pid, 5000) from pg_stat_activity where xact_start < now() and datname <> ''",
    )
    pair.await_standby()
    pair.promote()
    time.sleep(10)


def falls_silent(pair: Pair) -> None:
    pair.address.fall_silent()
    pair.old.kill()
    pair.promote()
    time.sleep(20)


class Site:
    """The web application of one pool. It has a database of its own, and always knows which server is the primary."""

    def __init__(self, stack: ExitStack, pair: Pair, folder: Path, pool: str, *, shares_server: bool) -> None:
        self.pool = pool
        self._pair = pair
        self._numbers = count()
        folder.mkdir()
        database = pair.old.create_database()
        if shares_server:
            store = pair.old.create_database()
            migrate(pair.old.url(store))
            urls = {"old": pair.old.url(store), "new": pair.new.url(store), "workers": pair.url(store)}
        else:
            put_database(folder / "jobs.db")
            urls = dict.fromkeys(("old", "new", "workers"), f"sqlite:///{folder}/jobs.db")
        self._shops = {}
        for name, server in ("old", pair.old), ("new", pair.new):
            app = stack.enter_context(closing(App(urls[name])))
            shop = SqlalchemyShop(app, server.url(database), creates_tables=server is pair.old, poolclass=NullPool)
            self._shops[server] = stack.enter_context(closing(shop)), declare_tasks(shop)
        variables = {"RELET_URL": urls["workers"], "SHOP_POOL": pool, "SHOP_URL": pair.url(database)}
        worker = ("-m", "relet", "worker", "-A", "tests.failover.shop:app", "--slots", "4", "--log-level", "warning")
        stack.enter_context(Folder(folder, PYTHONPATH=str(ROOT), **variables).running(*worker))

    @property
    def shop(self) -> SqlalchemyShop:
        return self._shops[self._pair.primary][0]

    def place_order(self) -> None:
        shop, payment = self._shops[self._pair.primary]
        number = next(self._numbers)
        with suppress(DBAPIError):
            shop.request(lambda: (shop.write(f"order {number}"), payment.enqueue(number)))

    def numbers(self, kind: str) -> Counter[str]:
        return Counter(number for each, number in map(str.split, self.shop.entries()) if each == kind)

    def has_caught_up(self) -> bool:
        dead = self.shop.app.dead.list()
        assert not dead, f"{self.pool}: {len(dead)} jobs have died: {dead[0].error}"
        is_idle = not any(number for state, number in self.shop.app.jobs.counts().items() if not state.ended)
        return is_idle and not self.shop.count("jobs_outbox") and self.numbers("parcel") >= self.numbers("order")


@contextmanager
def orders(sites: list[Site]) -> Iterator[None]:
    def place() -> None:
        while not done.wait(0.2):
            for site in sites:
                site.place_order()

    done = threading.Event()
    thread = threading.Thread(target=place)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@pytest.mark.timeout(600)
@pytest.mark.parametrize("store", ["on SQLite", "on the same server"])
@pytest.mark.parametrize("old_primary", [returns_as_a_replica, stays_readable, falls_silent])
def test_no_atomic_job_dies_hangs_or_writes_twice(old_primary: Callable[[Pair], None], store: str, tmp_path: Path):
    with server_pair() as pair, ExitStack() as stack:
        sites = [Site(stack, pair, tmp_path / pool, pool, shares_server=store != "on SQLite") for pool in POOLS]
        with orders(sites):
            until(lambda: all(site.numbers("parcel").total() >= 20 for site in sites), RECOVERY_S, 0.5)
            old_primary(pair)
            pair.address.move_to(pair.new.port)
            moved_at = time.monotonic()
            time.sleep(5)
        until(lambda: all(site.has_caught_up() for site in sites), RECOVERY_S, 1)

        print(f"caught up {time.monotonic() - moved_at:.0f} s after the address was moved")
        for site in sites:
            assert site.numbers("order") == site.numbers("payment") == site.numbers("parcel"), site.pool
            print(f"{site.pool}: {2 * site.numbers('order').total()} jobs")
