"""Shared code of the Python adapters: recording job runs, and the commands that the benchmark sends to an adapter.

    python -m probe MODULE COMMAND [ARGUMENT...]

    install                create the tables
    one SECONDS            enqueue one job per call for this long
    bulk COUNT             enqueue COUNT jobs, 1,000 per call
    stamps COUNT EVERY_MS  enqueue jobs that record their start latency
    bursts COUNT EVERY_MS  the same, in bursts of random sizes, with this mean time for a job
    calls COUNT EVERY_MS   enqueue jobs, and print the median duration of a call
    gets COUNT EVERY_MS    the same, but each call also waits for its job's result
    group COUNT WAIT       send one group, and print how long that takes. If WAIT is "get", also wait for its results
    hold PATH              enqueue a job whose first run sleeps until it is killed
    orders COUNT RATE SECONDS
                           fork COUNT producers, which together try to commit RATE orders a second, each with a job
    trickle EVERY_MS       enqueue no-op jobs until killed
    worker                 run jobs until killed

MODULE defines `install(url)`, `worker(url)` and `producer(url)`, an async context manager that yields a Producer. It
may define `run`, which runs a coroutine the way its project does. The default is `asyncio.run`.

Relet is not installed in the peers' environment, so this file uses only the standard library. MODULE is imported under
its own name, never as `__main__`, because some queues name tasks after their module.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import mmap
import multiprocessing
import os
import random
import signal
import statistics
import struct
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import cache, partial
from pathlib import Path
from typing import Any

BATCH = 1000
WARM_UP_JOBS = 20
WARM_UP_SECONDS = 1
SHORT_JOB_SECONDS = 0.01
LARGEST_BURST = 24
INSERT_ORDER = "insert into orders (total) values (100)"
STEPS = 10
"""The number of steps in each measured flow."""
RUN_COUNTER = struct.Struct("<Qdd")
"""The layout of a process's counter file: the number of runs, and the times of the first and the last run
(CLOCK_MONOTONIC).
"""
RUN_RECORD = struct.Struct("<dd")
"""The layout of an entry in the file of runs: the times at which a job started and was enqueued (CLOCK_MONOTONIC)."""

_counters: dict[int, mmap.mmap] = {}


def bench_dir() -> Path:
    """Return the directory of the counter and latency files."""
    return Path(os.environ["BENCH_DIR"])


def count_run() -> None:
    """Count one job run in this process's counter file."""
    now = time.monotonic()
    slot = _counters.get(os.getpid()) or _open_counter_file()
    count, first, _ = RUN_COUNTER.unpack_from(slot)
    RUN_COUNTER.pack_into(slot, 0, count + 1, first or now, now)


def _open_counter_file() -> mmap.mmap:
    with (bench_dir() / f"{os.getpid()}.slot").open("wb+") as file:
        file.write(b"\0" * RUN_COUNTER.size)
        file.flush()
        _counters[os.getpid()] = mmap.mmap(file.fileno(), RUN_COUNTER.size)
    return _counters[os.getpid()]


def record_latency(sent: float) -> None:
    """Record the latency from the enqueue, at monotonic time `sent`, to the start of this job."""
    with (bench_dir() / "latencies").open("a") as file:
        file.write(f"{time.monotonic() - sent}\n")


def record_run(sent: float) -> None:
    """Record the start of a job that was enqueued at the monotonic time `sent`. Any thread or process may call this."""
    os.write(_runs_file(), RUN_RECORD.pack(time.monotonic(), sent))


@cache
def _runs_file() -> int:
    return os.open(bench_dir() / "runs", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)


def record_start(path: str) -> bool:
    """Record the start time of this run. Return True for the job's first run, which must sleep until it is killed."""
    starts_file = Path(path)
    is_rerun = starts_file.exists()
    with starts_file.open("a") as file:
        file.write(f"{time.monotonic()}\n")
    return not is_rerun


class Producer:
    """The enqueue operations of one job queue, implemented the way its documentation shows."""

    async def noop(self, n: int) -> None:
        """Enqueue one job that takes an integer and does nothing."""
        raise NotImplementedError

    async def bulk(self, numbers: range) -> None:
        """Enqueue a no-op job for each number, in a single call if the project supports that."""
        for n in numbers:
            await self.noop(n)

    async def stamp(self, sent: float) -> None:
        """Enqueue a job that calls `record_latency`."""
        raise NotImplementedError

    async def get(self) -> None:
        """Enqueue a job, and wait for its result."""
        raise NotImplementedError

    async def group(self, count: int, *, waits: bool) -> None:
        """Enqueue jobs as one group, and optionally wait for all their results."""
        raise NotImplementedError

    async def hold(self, path: str) -> None:
        """Enqueue a job that calls `record_start`, and sleeps if that returns True."""
        raise NotImplementedError

    async def order(self) -> None:
        """Commit a transaction that runs `INSERT_ORDER` and enqueues a job that calls `record_run`."""
        raise NotImplementedError

    async def pause(self, seconds: float) -> None:
        """Sleep between two enqueue calls."""
        await asyncio.sleep(seconds)


class BlockingProducer(Producer):
    """A producer whose calls block. Its module must set `run = without_loop`."""

    async def pause(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251  there is no event loop


def blocking_producer(
    enqueue: Callable[[float], Any], send_group: Callable[[list[float]], Any] | None = None
) -> Callable[[str], AbstractAsyncContextManager[Producer]]:
    """Return an adapter's `producer` for a system with a single task, which takes the time of its enqueue."""

    class OneTask(BlockingProducer):
        async def noop(self, n: int) -> None:  # noqa: ARG002  the task takes only the time
            enqueue(time.monotonic())

        async def stamp(self, sent: float) -> None:
            enqueue(sent)

        async def get(self) -> None:
            enqueue(time.monotonic()).get()

        async def group(self, count: int, *, waits: bool) -> None:
            if send_group is None:
                raise NotImplementedError
            self.result = send_group([time.monotonic()] * count)  # It is kept, because Celery is slow to discard one.
            if waits:
                self.result.get()

    return lambda _url: nullcontext(OneTask())


def without_loop(coroutine: Coroutine[object, object, None]) -> None:
    """Run a coroutine that never suspends, without an event loop, because blocking code should not run on one."""
    try:
        coroutine.send(None)
    except StopIteration:
        return
    raise RuntimeError("a blocking adapter must not suspend in an await")


async def enqueue_singly(producer: Producer, seconds: str) -> None:
    """Enqueue one job per call for the given time, and print the count and the duration as JSON."""
    for n in range(WARM_UP_JOBS):
        await producer.noop(n)
    began = time.monotonic()
    count = 0
    elapsed = 0.0
    while elapsed < float(seconds):
        await producer.noop(count)
        count += 1
        elapsed = time.monotonic() - began
    print(json.dumps({"count": count, "seconds": elapsed}))


async def bulk(producer: Producer, count: str) -> None:
    """Enqueue `count` jobs in batches, and print the count and the duration as JSON."""
    began = time.monotonic()
    for start in range(0, int(count), BATCH):
        await producer.bulk(range(start, min(start + BATCH, int(count))))
    print(json.dumps({"count": int(count), "seconds": time.monotonic() - began}))


async def stamps(producer: Producer, count: str, every_ms: str) -> None:
    """Enqueue jobs that record their start latency, at a slow and steady pace."""
    began = time.monotonic()
    for n in range(int(count)):
        await producer.pause(max(0.0, began + n * float(every_ms) / 1000 - time.monotonic()))
        await producer.stamp(time.monotonic())


async def bursts(producer: Producer, count: str, every_ms: str) -> None:
    """Enqueue jobs that record their start latency, in bursts whose sizes and pauses are the same in every run."""
    rng = random.Random(1)
    due = time.monotonic()
    left = int(count)
    while size := min(left, rng.randint(1, LARGEST_BURST)):
        for _ in range(size):
            await producer.stamp(time.monotonic())
        left -= size
        due += rng.expovariate(1000 / (size * float(every_ms)))
        await producer.pause(max(0.0, due - time.monotonic()))


async def calls(producer: Producer, count: str, every_ms: str) -> None:
    """Print the median duration of an enqueue as JSON."""
    await _time_calls(producer, lambda: producer.noop(0), int(count), float(every_ms))


async def gets(producer: Producer, count: str, every_ms: str) -> None:
    """Print the median time from an enqueue until its result has arrived as JSON."""
    await _time_calls(producer, producer.get, int(count), float(every_ms))


async def _time_calls(producer: Producer, call: Callable[[], Awaitable[None]], count: int, pause_ms: float) -> None:
    durations: list[float] = []
    for _ in range(WARM_UP_JOBS + count):
        await producer.pause(pause_ms / 1000)
        began = time.monotonic()
        await call()
        durations.append(time.monotonic() - began)
    print(json.dumps({"seconds": statistics.median(durations[WARM_UP_JOBS:])}))


async def group(producer: Producer, count: str, wait: str) -> None:
    """Send one group after a small one, and print its size and its duration as JSON."""
    await producer.group(WARM_UP_JOBS, waits=wait == "get")
    began = time.monotonic()
    await producer.group(int(count), waits=wait == "get")
    print(json.dumps({"count": int(count), "seconds": time.monotonic() - began}), flush=True)
    os._exit(0)  # Celery on Redis would now take seconds to unsubscribe from each result.


async def hold(producer: Producer, path: str) -> None:
    """Enqueue the job whose worker will be killed in the recovery test."""
    await producer.hold(path)


async def trickle(producer: Producer, every_ms: str) -> None:
    """Enqueue a no-op job every `every_ms` milliseconds until the process is killed."""
    n = 0
    while True:
        await producer.noop(n)
        n += 1
        await producer.pause(float(every_ms) / 1000)


def orders(produce: Callable[[Command], None], count: str, rate: str, seconds: str) -> None:
    """Let forked producers place orders at random times, and print when the warm-up ended as JSON.

    A producer that is behind its times does not pause. The file `orders` gets the begin and the end of each transaction.
    """
    context = multiprocessing.get_context("fork")
    all_ready = context.Barrier(int(count) + 1, timeout=60)

    async def place_orders(producer: Producer, seed: int) -> None:
        signal.alarm(int(float(seconds)) + 90)  # If the parent is killed at the barrier, its timeout may never fire.
        rng = random.Random(seed)
        times = [await _timed_order(producer)]
        all_ready.wait()
        due = time.monotonic()
        end = due + WARM_UP_SECONDS + float(seconds)
        while max(due := due + rng.expovariate(float(rate) / int(count)), time.monotonic()) < end:
            await producer.pause(max(0.0, due - time.monotonic()))
            times.append(await _timed_order(producer))
        with (bench_dir() / "orders").open("ab", buffering=0) as file:
            file.write("".join(times).encode())

    children = [context.Process(target=produce, args=(partial(place_orders, seed=n),)) for n in range(int(count))]
    for child in children:
        child.start()
    all_ready.wait()
    print(json.dumps({"began": time.monotonic() + WARM_UP_SECONDS}))
    for child in children:
        child.join()
    sys.exit(any(child.exitcode for child in children))


async def _timed_order(producer: Producer) -> str:
    began = time.monotonic()
    await producer.order()
    return f"{began} {time.monotonic()}\n"


Command = Callable[..., Coroutine[object, object, None]]
COMMANDS: dict[str, Command] = {
    "one": enqueue_singly,
    "bulk": bulk,
    "stamps": stamps,
    "bursts": bursts,
    "calls": calls,
    "gets": gets,
    "group": group,
    "hold": hold,
    "trickle": trickle,
}


def main(module: str, command: str, *args: str) -> None:
    """Import an adapter module and run one command with it."""
    adapter = importlib.import_module(module)
    url = os.environ["BENCH_URL"]
    run = getattr(adapter, "run", asyncio.run)
    if command in ("install", "worker"):
        run(getattr(adapter, command)(url))
    elif command == "orders":
        orders(lambda each: run(_produce(adapter.producer(url), each, ())), *args)
    else:
        run(_produce(adapter.producer(url), COMMANDS[command], args))


async def _produce(opening: AbstractAsyncContextManager[Producer], command: Command, args: tuple[str, ...]) -> None:
    async with opening as producer:
        await command(producer, *args)


if __name__ == "__main__":
    importlib.import_module("probe").main(*sys.argv[1:])
