"""The tasks of the benchmark. Each uses one feature, and does no other work."""

import asyncio

from relet import App, AsyncFlow, Context, Flow, Limit, RetryLater

app = App()


@app.task
def empty(n: int) -> int:
    return n


@app.task
async def empty_async(n: int) -> None: ...


@app.task(executor="process")
def in_process(n: int) -> None: ...


@app.task(executor="remote")
def remote(n: int) -> None: ...


@app.task
def total(rows: list[dict[str, int]]) -> None: ...


@app.task(unique="u:{n}")
def unique(n: int) -> None: ...


@app.task(order="o:{key}")
def ordered(key: int) -> None: ...


@app.task(limits=[Limit("five", concurrency=5)])
def limited(n: int) -> None: ...


@app.task(customer="{customer_id}")
def for_customer(customer_id: int) -> None: ...


@app.task(customer="{customer_id}", limits=[Limit("plan", concurrency=1, per="customer")])
def on_plan(customer_id: int) -> None: ...


@app.chunk_task
def chunked(numbers: list[int]) -> None: ...


@app.chunk_task(customer="{edits.customer_id}")
def chunked_by_customer(edits: list[dict[str, int]]) -> None: ...


@app.task(max_attempts=1)
def fails(n: int) -> None:
    raise ValueError(n)


@app.task
def retried(ctx: Context, n: int) -> None:
    if ctx.epoch == 1:
        raise RetryLater(0.01)


@app.task
def enqueues(n: int) -> None:
    empty.enqueue(n)


@app.task
def reports(ctx: Context, n: int) -> None:
    ctx.log("a line", n=n)
    ctx.progress(50)


@app.task
def spends(ctx: Context, times: int) -> None:
    for _ in range(times):
        ctx.cost("0.01")


@app.task
def streams(ctx: Context, times: int) -> None:
    for _ in range(times):
        ctx.stream("token ")


@app.task
def checkpoints(ctx: Context, times: int) -> None:
    for n in range(times):
        ctx.checkpoint(n)


@app.task
def steps(flow: Flow, times: int) -> None:
    for n in range(times):
        flow.step(empty.call(n), key=n)


@app.task
def direct_calls(flow: Flow, times: int) -> None:
    for n in range(times):
        empty(n)


@app.task
def direct_enqueues(flow: Flow, times: int) -> None:
    for n in range(times):
        empty.enqueue(n)


@app.task
def children(flow: Flow, times: int) -> None:
    for n in range(times):
        flow.run(empty.call(n), key=n)


@app.task
def fan_out(flow: Flow, times: int) -> None:
    flow.run_all({n: empty.call(n) for n in range(times)})


@app.task
async def gathers(flow: AsyncFlow, times: int) -> None:
    await asyncio.gather(*(flow.run(empty.call(n), key=n) for n in range(times)))


@app.task
def sleeps(flow: Flow, n: int) -> None:
    flow.sleep("200ms")


@app.task
def waits(flow: Flow, n: int) -> None:
    flow.wait_for(f"paid:{n}")
