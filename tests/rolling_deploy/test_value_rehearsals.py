"""Run the guides' cart and import as they are printed, with real processes, through a deploy and a kill."""

import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import UUID

import pytest

from relet import App
from tests.contrib.programs import TIMEOUT_S, Folder
from tests.docs.pages import ROOT, blocks_of
from tests.support.freezing import stop
from tests.support.waiting import until

pytestmark = pytest.mark.slow

HANG = """
import os, time

def hang_if_asked():
    while os.path.exists(f"hang-{os.getpid()}"):
        open(f"hanging-{os.getpid()}", "w").close()
        time.sleep(0.01)
"""
STOCK = f"""{HANG}
def reserve(item):
    hang_if_asked()
    with open("reserved", "a") as file:
        print(item, file=file)
    return not item.endswith("0")
"""
PRICES = f"""{HANG}
from relet import App, Context

app = App()

def save_prices(db, rows):
    db.execute("insert into price values " + ", ".join(f"({{n}})" for (n,) in rows))
    time.sleep(0.05)

save = Context.checkpoint
Context.checkpoint = lambda ctx, done: (save(ctx, done), hang_if_asked())
"""
LINES = 50_000


def install(folder: Path, name: str, page: str, start: str, prelude: str = "") -> None:
    (block,) = [block for block in blocks_of(ROOT / "docs/how-to" / page) if start in block.text]
    (folder / f"{name}.py").write_text(prelude + block.text)


def hang(folder: Path, worker) -> None:
    (folder / f"hang-{worker.pid}").touch()
    until((folder / f"hanging-{worker.pid}").exists)


def test_each_request_gets_its_own_answer_once(shared_url: str, tmp_path: Path):
    install(tmp_path, "cart", "flow-events.md", "# cart.py")
    (tmp_path / "stock.py").write_text(STOCK)
    folder = Folder(tmp_path, RELET_URL=shared_url, RELET_LEASE="2s")
    worker = ("-m", "relet", "worker", "-A", "cart")
    with folder.serving("-m", "uvicorn", "cart:api", "--port", "PORT") as client, ThreadPoolExecutor(8) as browsers:
        carts = [f"/carts/{client.post('/carts').json()}" for _ in range(2)]

        def add(n: int) -> dict:
            body = {"request_id": str(UUID(int=n)), "item": f"item {n}"}
            return until(lambda: (response := client.post(carts[n % 2], json=body)).is_success and response.json())

        def send_twice(numbers: range):
            return browsers.map(add, [n for n in numbers for _ in range(2)])

        with folder.running(*worker):
            answers = [*send_twice(range(10))]
            during_deploy = send_twice(range(10, 20))
        with folder.running(*worker) as second:
            answers += during_deploy
            (tmp_path / f"hang-{second.pid}").touch()
            during_kill = send_twice(range(20, 30))
            hang(tmp_path, second)
            second.kill()
        with folder.running(*worker):
            answers += during_kill
        assert answers[::2] == answers[1::2] == [add(n) for n in range(30)]
        items = [client.get(cart).json() for cart in carts]
    for n, answer in enumerate(answers[::2]):
        assert answer["rejection"] if n % 10 == 0 else items[n % 2][answer["count"] - 1] == f"item {n}"
    assert sum(map(len, items)) == 27
    assert Counter((tmp_path / "reserved").read_text().splitlines()) == {f"item {n}": 1 for n in range(30)}


@pytest.fixture
def importing(shared_url: str, tmp_path: Path):
    """Yield the guide's import as a job, and a function that starts a worker. Then check that each line is there once."""
    install(tmp_path, "prices", "failures.md", "def import_prices", PRICES)
    (tmp_path / "prices.csv").write_text("".join(f"{n}\n" for n in range(LINES)))
    folder = Folder(tmp_path, RELET_URL=shared_url, RELET_LEASE="2s")
    with App(shared_url) as app:
        with app.transaction() as db:
            db.execute("create table price (n integer)")
        job = app.enqueue_by_name("prices.import_prices", {"path": "prices.csv"})
        yield job, lambda: folder.running("-m", "relet", "worker", "-A", "prices")
        with app.transaction() as db:
            assert [*db.execute("select count(*), count(distinct n) from price")] == [(LINES, LINES)]
            db.execute("drop table price")


def test_import_stops_at_a_deploy_and_continues_after_a_kill(importing, tmp_path: Path):
    job, start_worker = importing
    with start_worker():
        until(lambda: job.values)
    at_deploy = job.values[0].value
    with start_worker() as second:
        until(lambda: job.values[0].value > at_deploy)
        hang(tmp_path, second)
        second.kill()
    with start_worker():
        assert job.result(TIMEOUT_S) == LINES
    assert [each.outcome for each in job.attempts] == ["snooze", "lost", "success"]


@pytest.mark.system  # The server ends the frozen transaction only after 14 seconds.
@pytest.mark.parametrize("shared_url", ["postgres"], indirect=True)
def test_worker_that_freezes_between_checkpoint_and_commit_is_taken_over(importing, tmp_path: Path):
    job, start_worker = importing
    with start_worker() as frozen:
        hang(tmp_path, frozen)
        stop(frozen.pid)
        try:
            with start_worker():
                assert job.result(TIMEOUT_S) == LINES
        finally:
            (tmp_path / f"hang-{frozen.pid}").unlink()
            frozen.send_signal(signal.SIGCONT)
