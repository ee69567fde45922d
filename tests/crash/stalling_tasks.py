"""The import from the guide on failures, in each place where a task can run."""

import asyncio
import ctypes
import os
import time

from relet import App, AsyncFlow, Context, Flow, Retry
from relet.errors import Halted
from tests.crash.tasks import SOON, mark

app = App()
STALL_TIMEOUT_S = 2
PAGE_S = 0.1
OPTIONS = {"stall_timeout": STALL_TIMEOUT_S, "retry": SOON}


def hangs(ctx: Context, page: int, hang_at: int | None) -> bool:
    return page == hang_at and ctx.attempt == 1


def ask_a_dead_server() -> None:
    time.sleep(600)


def import_pages(ctx: Context, path: str, pages: int, hang_at: int | None, hang=ask_a_dead_server) -> None:
    page = ctx.last_checkpoint(int, default=0)
    while page < pages:
        ctx.raise_if_cancelled()
        if hangs(ctx, page, hang_at):
            hang()
        time.sleep(PAGE_S)
        mark(path, f"page-{page}")
        page += 1
        ctx.checkpoint(page)


@app.task(**OPTIONS)
def in_thread(ctx: Context, path: str, pages: int, hang_at: int | None) -> None:
    import_pages(ctx, path, pages, hang_at)


@app.task(**OPTIONS)
async def on_loop(ctx: Context, path: str, pages: int, hang_at: int | None) -> None:
    page = await ctx.alast_checkpoint(int, default=0)
    while page < pages:
        await asyncio.sleep(600 if hangs(ctx, page, hang_at) else PAGE_S)
        mark(path, f"page-{page}")
        page += 1
        await ctx.acheckpoint(page)


@app.task(**OPTIONS, executor="process")
def in_process(ctx: Context, path: str, pages: int, hang_at: int | None) -> None:
    import_pages(ctx, path, pages, hang_at)


@app.task(**OPTIONS, executor="process")
def in_native_code(ctx: Context, path: str, pages: int, hang_at: int | None) -> None:
    """Hang with the GIL held, so that no thread of the child can notice the stall."""
    import_pages(ctx, path, pages, hang_at, lambda: ctypes.PyDLL(None).system(b"exec sleep 600"))


@app.task
def as_step(flow: Flow, path: str, pages: int, hang_at: int | None) -> None:
    flow.step(in_thread.call(path, pages, hang_at))


@app.task
async def as_async_step(flow: AsyncFlow, path: str, pages: int, hang_at: int | None) -> None:
    await flow.step(on_loop.call(path, pages, hang_at))


@app.task
async def as_step_of_async_flow(flow: AsyncFlow, path: str, pages: int, hang_at: int | None) -> None:
    await flow.step(in_thread.call(path, pages, hang_at))


@app.task(executor="process")
def as_step_in_process(flow: Flow, path: str, pages: int, hang_at: int | None) -> None:
    flow.step(in_thread.call(path, pages, hang_at))


@app.task(**OPTIONS, executor="process")
def as_flow(flow: Flow, path: str, pages: int, hang_at: int | None) -> None:
    def import_page(page: int) -> None:
        if page == hang_at and flow.epoch == 1:
            ask_a_dead_server()
        time.sleep(PAGE_S)
        mark(path, f"page-{page}")

    for page in range(pages):
        flow.step(lambda page=page: import_page(page), name=f"page {page}")


IMPORTS = (
    *(in_thread, on_loop, in_process, in_native_code),
    *(as_step, as_async_step, as_step_of_async_flow, as_step_in_process, as_flow),
)


@app.task(timeout=STALL_TIMEOUT_S, retry=1)
def with_plain_timeout(ctx: Context, path: str, pages: int, hang_at: int | None) -> None:
    import_pages(ctx, path, pages, hang_at)


@app.task(stall_timeout=STALL_TIMEOUT_S, executor="process", at_most_once=True)
def script(ctx: Context, path: str, reports: int) -> None:
    """Record a status as the page on translating tasks shows it."""
    status = "failed"
    try:
        for report in range(reports):
            time.sleep(PAGE_S)
            ctx.progress(report)
        mark(path, "reported")
        ask_a_dead_server()
    except Halted:
        status = "stopped"
        raise
    finally:
        mark(path, status)


@app.task(executor="process", retry=Retry(2, first=0))
def dies_after_each_page(ctx: Context, path: str, pages: int) -> None:
    page = ctx.last_checkpoint(int, default=0)
    if page < pages:
        mark(path, f"page-{page}")
        ctx.checkpoint(page + 1)
        os._exit(9)
