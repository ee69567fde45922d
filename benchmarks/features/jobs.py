"""The rows in which a worker runs jobs and flows."""

from collections.abc import Callable
from typing import Any

from benchmarks.features import tasks
from benchmarks.features.rig import ROWS, Rig, Row, row
from relet import chain
from relet.app.tasks.task import Call

JOBS_OF_CUSTOMER = 10


def jobs(name: str, title: str, size: int, call: Callable[[int], Call[Any]]) -> None:
    """Add a row whose size is a number of jobs, each made by `call` from its position."""
    ROWS[name] = Row(name, title, size, "empty_job", lambda rig, count: rig.run(map(call, range(count)), count))


def loop(name: str, title: str, size: int, call: Callable[[int], Call[Any]]) -> None:
    """Add a row whose size is the length of a loop in one job."""
    ROWS[name] = Row(name, title, size, "empty_job", lambda rig, count: rig.run([call(count)], count))


ORDER_LINES = [{"id": n, "cents": n} for n in range(500)]

jobs("empty_job", "an empty job", 500, tasks.empty.call)
jobs("async_job", "an async job", 300, tasks.empty_async.call)
jobs("process_job", "a job in a child process", 100, tasks.in_process.call)
jobs("large_arguments", "a job with 12 kB of arguments", 50, lambda _: tasks.total.call(ORDER_LINES))
jobs("unique_job", "a job with a unique key", 200, tasks.unique.call)
jobs("ordered_job", "a job with an order key, ten for each key", 100, lambda n: tasks.ordered.call(n // 10))
jobs("limited_job", "a job behind `Limit(concurrency=5)`", 100, tasks.limited.call)
jobs("customers", "a job of a customer who has ten", 200, lambda n: tasks.for_customer.call(n // JOBS_OF_CUSTOMER))
jobs("plans", "the same with a limit for each customer", 100, lambda n: tasks.on_plan.call(n // JOBS_OF_CUSTOMER))
jobs("chunks", "an item of a full chunk", 300, tasks.chunked.call)
jobs(
    "parked_chunks",
    "an item that waits for its chunk, ten for each customer",
    100,
    lambda n: tasks.chunked_by_customer.call({"customer_id": n // JOBS_OF_CUSTOMER}),
)
jobs("retry", "a job with one retry", 100, tasks.retried.call)
jobs("nested_enqueue", "a job and the job that it enqueues", 50, tasks.enqueues.call)
jobs("log", "a job with a log line and progress", 200, tasks.reports.call)
jobs("cost", "a job with a cost", 100, lambda _: tasks.spends.call(1))
jobs("checkpoint", "a job with a checkpoint", 50, lambda _: tasks.checkpoints.call(1))


@row("a job of a queue with `concurrency=5`", 100)
def limited_queue(rig: Rig, size: int) -> None:
    rig.app.queues["default"].limit(concurrency=5)
    rig.run(map(tasks.empty.call, range(size)), size)


@row("a job that becomes a dead letter", 50)
def dead_letter(rig: Rig, size: int) -> None:
    rig.run(map(tasks.fails.call, range(size)), size, dead=True)


@row("a job of a batch with a callback", 200)
def batch(rig: Rig, size: int) -> None:
    rig.start_worker()
    with rig.measuring(size):
        with rig.app.batch(on_success=tasks.empty.call(0)) as members:
            members.add_many(map(tasks.empty.call, range(size)))
        rig.wait_until_idle()


@row("a job of a chain", 30)
def chain_link(rig: Rig, size: int) -> None:
    rig.start_worker()
    with rig.measuring(size):
        chain(*map(tasks.empty.call, range(size))).enqueue()
        rig.wait_until_idle()


jobs("flow_steps", "a flow of three steps", 50, lambda _: tasks.steps.call(3))
jobs("flow_sleep", "a flow with one sleep", 30, tasks.sleeps.call)
jobs("flow_child", "a flow with one child job", 20, lambda _: tasks.children.call(1))


@row("a flow with one event, and its emit", 20)
def flow_event(rig: Rig, size: int) -> None:
    rig.start_worker()
    numbers = range(size, 2 * size)
    with rig.measuring(size):
        rig.app.enqueue_many(map(tasks.waits.call, numbers))
        for n in numbers:
            rig.app.emit(f"paid:{n}")
        rig.wait_until_idle()


loop("cost_loop", "loop: `ctx.cost`", 2_000, tasks.spends.call)
loop("stream_loop", "loop: `ctx.stream`", 2_000, tasks.streams.call)
loop("checkpoint_loop", "loop: `ctx.checkpoint`", 50, tasks.checkpoints.call)
loop("step_loop", "loop: `flow.step`", 50, tasks.steps.call)
loop("automatic_step", "loop: a direct call, as an automatic step", 50, tasks.direct_calls.call)
loop("automatic_enqueue", "loop: an enqueue, as an automatic step", 30, tasks.direct_enqueues.call)
loop("run_loop", "loop: `flow.run`", 20, tasks.children.call)
loop("run_all", "a child of `flow.run_all`", 100, tasks.fan_out.call)
loop("gather", "a child of `asyncio.gather` over `flow.run`", 20, tasks.gathers.call)
