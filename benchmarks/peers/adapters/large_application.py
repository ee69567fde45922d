"""A stand-in for a large application. In a worker, its import defines many models and takes 2 s of processor time."""

import sys
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext

import probe
from order_model import ORDER, Order
from pydantic import create_model

IMPORT_SECONDS = 2
MODEL_COUNT = 2000
QUIET_SECONDS = 0.3


def _define_models() -> list[type[Order]]:
    """Define a fixed number of models, so that the memory is the same on any machine, and use up the remaining time."""
    until = time.process_time() + IMPORT_SECONDS
    fields = {f"field_{n}": (str | None, None) for n in range(5)}
    models = [create_model(f"Order{n}", __base__=Order, **fields) for n in range(MODEL_COUNT)]
    while time.process_time() < until:
        pass
    return models


IS_PRODUCER = sys.argv[0] == probe.__file__
MODELS = [] if IS_PRODUCER else _define_models()


def work(sent: float) -> None:
    """Record the start of a job, use one model in twenty, and wait as if for a database."""
    probe.record_run(sent)
    probe.count_run()
    for model in MODELS[::20]:
        model.model_validate(ORDER.model_dump())
    time.sleep(0.05)


def producer(
    enqueue: Callable[[float], object], enqueue_unserved: Callable[[float], object]
) -> Callable[[str], AbstractAsyncContextManager[probe.Producer]]:
    """Return an adapter's `producer`, which keeps its own start and exit out of the time that a job takes to start."""

    class WarmProducer(probe.BlockingProducer):
        async def noop(self, n: int) -> None:  # noqa: ARG002  the task takes only the time
            enqueue(time.monotonic())

        async def stamp(self, sent: float) -> None:  # noqa: ARG002  the time is taken after the warm-up
            for _ in range(probe.WARM_UP_JOBS):
                enqueue_unserved(0.0)
            await self.pause(QUIET_SECONDS)
            enqueue(time.monotonic())
            await self.pause(QUIET_SECONDS)

    return lambda _url: nullcontext(WarmProducer())
