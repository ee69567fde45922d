"""Workers and producers of 0.6.0, which take no key locks, share unique keys with those of this version."""

from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from tests.support.waiting import until
from tests.upgrade.sources import sources_of
from tests.upgrade.test_side_by_side import MixedDeployment

pytestmark = pytest.mark.system  # The earlier release comes from git.

TASKS = """
from relet import App

app = App()

@app.task(name="index", unique="{shop}")
def index(shop: int, version: int) -> None: ...
"""
# A transaction changes only one job, and replaces none, because a worker of 0.6.0 could deadlock with any producer then.
PRODUCE = """
import os, random, sys
import psycopg
from relet.errors import Contended
from shop import app, index

rng = random.Random(sys.argv[1])
with psycopg.connect(os.environ["RELET_URL"], autocommit=True) as connection:
    for version in range(300):
        try:
            with connection.transaction():
                if rng.random() < 0.3:
                    app.enqueue_many([index.call(shop, version) for shop in rng.sample(range(3), 3)], tx=connection)
                else:
                    index.options(tx=connection, rerun=rng.random() < 0.7).enqueue(rng.randrange(3), version)
        except Contended:
            if sys.argv[1].startswith("new"):
                raise
"""


def test_old_and_new_processes_share_keys_without_deadlocks(pg_url: str, tmp_path: Path) -> None:
    sources = {"old": sources_of("d0c54438"), "new": Path(__file__).parents[2] / "src"}
    with psycopg.connect(pg_url, autocommit=True) as connection:

        def is_zero(query: bytes) -> bool:
            return connection.execute(query).fetchone() == (0,)

        with ExitStack() as stack:
            deployment = MixedDeployment(pg_url, tmp_path, stack)
            (tmp_path / "shop.py").write_text(TASKS)
            assert deployment.start(sources["new"], "migrate", "-m", "relet", "migrate").wait(60) == 0
            for name, source in sources.items():
                deployment.worker(source, name)
            producers = [
                deployment.start(source, f"{name}-{n}", "-c", PRODUCE, f"{name}-{n}")
                for name, source in sources.items()
                for n in range(2)
            ]
            assert not any(each.wait(120) for each in producers), [log.read_text() for log in deployment.logs]
            until(lambda: is_zero(b"select count(*) from relet.unique_key"), 60, 0.05)
        # A server process reports its deadlocks at the latest when it exits.
        until(lambda: is_zero(b"select numbackends - 1 from pg_stat_database where datname = current_database()"))
        assert is_zero(b"select deadlocks from pg_stat_database where datname = current_database()")
