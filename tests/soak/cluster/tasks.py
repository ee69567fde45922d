"""The tasks of the cluster soak test. When run as a program, this is the producer of one machine.

They write their logs outside the machine's folder, so that the logs survive its faults.

The traffic is mixed, so that calls through the relay meet calls that their processes write themselves.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from uuid import UUID, uuid4

from relet import App, Context, Flow, RetryLater
from relet.errors import StoreError
from relet.store.cluster.relay_calls import MAX_CALL_BYTES

app = App()

WITH_EFFECT = 4
"""Every n-th job also writes a row in `ctx.transaction()`."""
THREADS = 12


@app.task(name="work", retry=100)
def work(ctx: Context, number: int, padding: str = "") -> None:
    if number % 10 == 9 and ctx.attempt == 1:
        ctx.log("The first attempt fails.")
        raise RetryLater(0.1)
    # The name of an empty file records the run, because a simulated full disk would refuse a line in a ledger.
    Path(f"../runs/{number}-{ctx.epoch}-{ctx.attempt}-{uuid4().hex}").touch()
    ctx.progress(50)
    time.sleep(number % 7 / 20)
    if number % WITH_EFFECT == 0:
        with ctx.transaction() as db:
            db.execute("create table if not exists effect (id integer primary key, number integer)")
            db.execute("insert into effect (number) values (?)", (number,))


@app.task(name="double")
def double(number: int) -> int:
    return 2 * number


@app.task(name="steps", retry=100)
def steps(flow: Flow, number: int) -> None:
    doubled = flow.step(double.call(number))
    flow.step(work.call(doubled // 2))


def note(ledger: Path, *words: object) -> None:
    with ledger.open("a") as file:
        file.write(" ".join(map(str, words)) + "\n")


def lines(ledger: Path) -> list[list[str]]:
    return [line.split() for line in ledger.read_text().split("\n")[:-1]] if ledger.exists() else []


def produce(machine: str) -> None:
    """Enqueue the due jobs, retrying each one only until it is acknowledged. A backlog is sent from several threads."""
    ordered, acknowledged = Path(f"../ordered{machine}"), Path(f"../acknowledged{machine}")
    with ThreadPoolExecutor(THREADS) as pool:
        while True:
            waiting, now = lines(ordered)[len(lines(acknowledged)) :], time.monotonic()
            due = [(int(number), UUID(job_id)) for number, job_id, at in waiting[:THREADS] if float(at) <= now]
            for line in pool.map(_enqueue, due):
                note(acknowledged, *line)
            time.sleep(0.04 if waiting else 0.2)


def _enqueue(job: tuple[int, UUID]) -> tuple[int, UUID, float, float]:
    (number, job_id), began = job, time.monotonic()
    while True:
        with suppress(StoreError):
            _enqueue_once(number, job_id)
            return number, job_id, began, time.monotonic()
        time.sleep(0.1)


def _enqueue_once(number: int, job_id: UUID) -> None:
    enqueue = partial(app.enqueue_by_name, "work", {"number": number}, job_id=job_id)
    match number % 20:
        case 1 | 11:
            enqueue(delay=0.2)
        case 3 | 13:
            enqueue(unique=str(number))
        case 5:
            with app.transaction():
                enqueue()
        case 7 | 17:
            app.enqueue_by_name("steps", {"number": number}, job_id=job_id)
        case 15:
            app.enqueue_by_name("work", {"number": number, "padding": "x" * MAX_CALL_BYTES}, job_id=job_id)
        case _:
            enqueue()


if __name__ == "__main__":
    produce(sys.argv[1])
