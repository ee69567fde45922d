"""The parts of the benchmark of streamed text that are the same for every system.

Usage: stream_probe.py ADAPTER worker URL, or stream_probe.py ADAPTER watch URL WATCHERS JOBS RATE JOIN_SECONDS SECONDS
"""

from __future__ import annotations

import asyncio
import importlib
import json
import math
import statistics
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

START_FILE = Path("start")
"""Appears once all jobs run and all watchers have their first text. The jobs then begin to write."""
WARM_UP_S = 2
GRACE_S = 5
"""How long the watchers wait for text that is overdue at the end."""


async def tokens(phase: float, rate: float, join_s: float) -> AsyncIterator[str]:
    """Yield a model's tokens. Each is the time at which it was due, so that a writer's own lag counts as delay."""
    yield " "
    while not (rate and START_FILE.exists()):  # noqa: ASYNC110, ASYNC240  another process gives the signal
        await asyncio.sleep(1)
    due = time.monotonic() + phase / rate
    count = max(1, round(join_s * rate))
    while True:
        times = [due + n / rate for n in range(count)]
        await asyncio.sleep(times[-1] - time.monotonic())
        yield "".join(f"{at:.4f} " for at in times)
        due += count / rate


async def watch(client: Any, watchers: int, jobs: int, rate: float, join_s: float, seconds: float) -> dict[str, float]:
    """Return the median delays of a token and of an unrelated request, and the share of tokens that arrived."""
    ids = [await client.enqueue(n / jobs, rate, join_s) for n in range(jobs)]
    delays: list[float] = []
    requests: list[float] = []
    connected: set[int] = set()
    began = math.inf

    async def follow(number: int) -> None:
        async for text in client.follow(ids[number % jobs]):
            connected.add(number)
            now = time.monotonic()
            delays.extend(now - due for due in map(float, text.split()) if began <= due < began + seconds)

    async with asyncio.TaskGroup() as group:
        followers = [group.create_task(follow(number)) for number in range(watchers)]
        while len(connected) < watchers:  # noqa: ASYNC110  this only delays the start
            await asyncio.sleep(0.1)
        START_FILE.touch()  # noqa: ASYNC240  nothing is measured yet
        began = arrives = time.monotonic() + WARM_UP_S
        while arrives < began + seconds:
            await asyncio.sleep(arrives - time.monotonic())
            await client.status(ids[0])
            requests.append(time.monotonic() - arrives)
            arrives = time.monotonic() + 0.13
        await asyncio.sleep(began + seconds + GRACE_S - time.monotonic())
        for follower in followers:
            follower.cancel()
    expected = round(watchers * rate * seconds)
    missing = [math.inf] * (expected - len(delays))
    return {
        "delay": statistics.median(delays + missing) if rate else 0,
        "share": len(delays) / expected if rate else 1,
        "request": statistics.median(requests),
    }


async def main(name: str, command: str, url: str, *args: str) -> None:
    adapter = importlib.import_module(name)
    if command == "worker":
        await adapter.start_worker(url)
        print("started", flush=True)
    else:
        print(json.dumps(await watch(adapter.Client(url), *map(json.loads, args))), flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
