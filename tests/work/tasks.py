"""Tasks for worker tests. Child processes import this module, so it does not depend on other test modules."""

import asyncio
import ctypes
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from types import FrameType

from relet import App, Breaker, Cancel, Context, Flow, Limit, Reject, Retry, RetryLater, Snooze, current
from relet.errors import Halted

app = App(os.environ.get("RELET_TEST_URL", "sqlite:///:memory:?name=tasks"))
ONCE = Retry(1)
SOON = Retry(3, backoff="fixed", first=0.01)


class Unspeakable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("even this")


def error_named(name: str) -> BaseException:
    return {
        "value": ValueError("no"),
        "exit": SystemExit(3),
        "interrupt": KeyboardInterrupt(),
        "generator": GeneratorExit(),
        "cancelled": asyncio.CancelledError(),
        "group": BaseExceptionGroup("several", [ValueError("a"), SystemExit(1)]),
        "unspeakable": Unspeakable(),
        "huge": ValueError("x" * 10_000_000),
        "stop": StopIteration(),
        "surrogate": ValueError("\ud800\x00"),
    }[name]


def write(path: str, text: str) -> None:
    """Append one line to the ledger file in a single write."""
    with Path(path).open("a") as file:
        file.write(f"{text}\n")


def signal_file(path: str) -> Path:
    """Return the file that `Sandbox.let_jobs_finish` creates beside this ledger file."""
    return Path(f"{path}.finish")


@app.task
async def add(a: int, b: int) -> int:
    return a + b


@app.task
def add_plainly(a: int, b: int) -> int:
    return a + b


@app.task(executor="process")
def add_apart(a: int, b: int) -> int:
    return a + b


@app.task(executor="process")
async def add_apart_async(a: int, b: int) -> int:
    await asyncio.sleep(0)
    return a + b


@app.task(executor="process")
def pid_apart() -> int:
    return os.getpid()


@app.task(retry=ONCE)
async def raise_async(name: str) -> None:
    raise error_named(name)


@app.task(retry=ONCE)
def raise_plainly(name: str) -> None:
    raise error_named(name)


@app.task(retry=ONCE, executor="process")
def raise_apart(name: str) -> None:
    raise error_named(name)


@app.task(retry=SOON)
async def flaky(path: str) -> int:
    write(path, f"attempt {current().attempt}")
    if current().attempt < 3:
        raise OSError("not yet")
    return current().attempt


@app.task
async def unserialisable() -> object:
    return object()


@app.task(retry=SOON)
async def verdict(kind: str, how: str, path: str) -> None:
    write(path, kind)
    if current().epoch > 1:
        return None
    said = {"snooze": Snooze(0.01), "later": RetryLater(0.01), "reject": Reject("bad"), "cancel": Cancel("why")}[kind]
    if how == "raise":
        raise said
    return said  # type: ignore[return-value]


@app.task(timeout=0.2, retry=ONCE)
async def sleep_async(path: str) -> None:
    try:
        await asyncio.sleep(60)
    finally:
        write(path, "cleaned up")


@app.task(timeout=0.2, retry=ONCE)
async def stubborn_async(path: str) -> None:
    while not signal_file(path).exists():
        try:
            await asyncio.sleep(0.05)
        except BaseException:
            write(path, "swallowed")
    write(path, "late")


@app.task(timeout=0.2, retry=ONCE)
def stubborn(path: str) -> str:
    write(path, "begun")
    with suppress(Halted):
        while not signal_file(path).exists():
            time.sleep(0.01)
    while not signal_file(path).exists():
        time.sleep(0.01)
    write(path, "late")
    return "late"


@app.task(executor="process", retry=ONCE)
async def fails_beside_a_branch(path: str) -> None:
    async def upload() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            write(path, "cancelled")

    async def look_up() -> None:
        raise ValueError("bad reply")

    await asyncio.gather(upload(), look_up())


@app.task(timeout=0.2, retry=ONCE)
def polite(ctx: Context) -> None:
    while True:
        ctx.raise_if_cancelled()
        time.sleep(0.01)


@app.task(timeout=0.5, retry=ONCE, executor="process")
def spin_apart() -> None:
    while True:
        pass


@app.task(timeout="1h", retry=ONCE, executor="process")
def tidy_apart(path: str) -> None:
    try:
        write(path, "started")
        time.sleep(60)
    finally:
        write(path, "cleaned up")


@app.task(timeout=1.0, retry=ONCE, executor="process")
def breed(path: str) -> None:
    """Ignore SIGTERM, and start a subprocess that leaves the process group."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    code = "import os, time; os.setsid(); time.sleep(300)"
    grandchild = subprocess.Popen([sys.executable, "-c", code])
    write(path, str(grandchild.pid))
    write(path, str(os.getpid()))
    time.sleep(300)


@app.task(timeout=1.0, retry=ONCE, executor="process")
def swarm(path: str) -> None:
    """Fork repeatedly into 32 processes that ignore SIGTERM, each in its own process group."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    for _ in range(5):
        if os.fork() == 0:
            os.setsid()
        write(path, str(os.getpid()))
    time.sleep(300)


@app.task
def double(n: int) -> None:
    """Enqueue two more jobs of this task."""
    double.enqueue(2 * n)
    double.enqueue(2 * n + 1)


@app.task(executor="process")
def leave_behind(path: str) -> int:
    grandchild = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(60)"])
    write(path, str(grandchild.pid))
    return os.getpid()


@app.task(retry=ONCE, executor="process", memory=200 * 1024 * 1024)
def hoard() -> int:
    return len(bytearray(1024 * 1024 * 1024))


@app.task(retry=ONCE, executor="process", cpu=1)
def burn() -> None:
    while True:
        pass


@app.task(retry=ONCE, executor="process")
def signal_worker_and_self(worker_pid: int) -> str:
    """Send SIGTERM to both processes, as Heroku does at shutdown."""
    os.kill(worker_pid, signal.SIGTERM)
    signal.raise_signal(signal.SIGTERM)
    return "finished"


@app.task(retry=SOON, executor="process")
def die_apart(how: str) -> None:
    if how == "exit":
        os._exit(3)
    os.kill(os.getpid(), signal.SIGKILL)


@app.task
async def wait_async(path: str) -> None:
    write(path, "started")
    try:
        await asyncio.sleep(60)
    finally:
        write(path, "ended")


@app.task
def wait_plainly(ctx: Context, path: str) -> None:
    write(path, "started")
    while not ctx.cancelled:
        time.sleep(0.01)
    write(path, "ended")


@app.task(executor="process")
def wait_apart(path: str) -> None:
    try:
        write(path, "started")
        time.sleep(60)
    finally:
        write(path, "ended")


@app.task
async def wait_for_signal(path: str) -> str:
    """Keep running, in every run of the job, until the test calls `Sandbox.let_jobs_finish`."""
    write(path, "started")
    while not signal_file(path).exists():  # noqa: ASYNC110  the signal may come from another process
        await asyncio.sleep(0.01)
    return "finished"


@app.task
async def nap(path: str, seconds: float, again: float = 0.2) -> str:
    """Sleep for `seconds` in the first run, and for `again` seconds in later runs."""
    write(path, f"started {current().epoch} {os.getpid()}")
    await asyncio.sleep(seconds if current().epoch == 1 else again)
    write(path, f"ended {current().epoch} {os.getpid()}")
    return "rested"


@app.task
def seize(path: str, seconds: int, again: int = 0) -> int:
    """Hold the GIL in native code for `seconds` in the first run, and for `again` seconds in later runs.

    The task first waits until no worker thread is in a transaction, because that thread would keep its database lock
    for the whole time.
    """
    write(path, f"started {current().epoch} {os.getpid()}")
    keep = ctypes.PyDLL(None).sleep
    sys.setswitchinterval(60)  # Prevent a thread switch between the check and the call.
    while any(map(_is_at_the_store, sys._current_frames().values())):  # pyright: ignore[reportPrivateUsage]  the manual has it
        time.sleep(0.001)
    keep(seconds if current().epoch == 1 else again)
    return os.getpid()


def _is_at_the_store(frame: FrameType | None) -> bool:
    while frame is not None:
        if "/relet/store/" in frame.f_code.co_filename:
            return True
        frame = frame.f_back
    return False


@app.task(limits=[Limit("partner", concurrency=3, rate="16/3s", per="{tenant}")])
async def call_partner(path: str, tenant: str, seconds: float, again: float) -> str:
    return await nap.fn(path, seconds, again)


@app.task(executor="process", limits=[Limit("pages", rate="9/hour")])
def fetch_pages(ctx: Context) -> None:
    ctx.limits["pages"].take(2)
    ctx.limits["pages"].take(3)


@app.task
def report(ctx: Context) -> str:
    ctx.progress(25, "a quarter")
    ctx.log("hello", answer=42)
    ctx.usage(pages=3)
    ctx.cost("0.0125", kind="llm", model="m")
    ctx.progress(75, "three quarters")
    return f"{ctx.attempt} {ctx.epoch} {ctx.lease.token} {ctx.idempotency_key == str(ctx.job_id)}"


@app.task(executor="process")
def report_apart(ctx: Context) -> str:
    return report.fn(ctx)


@app.task
async def who() -> str:
    await asyncio.sleep(0)
    return str(current().job_id)


@app.task(retry=ONCE)
def effect(ctx: Context, n: int, how: str = "return") -> str:
    with ctx.transaction() as conn:
        conn.execute("insert into effect values (?)", (n,))
        ctx.log("told")
        ctx.usage(pages=3)
        if how == "inside":
            raise ValueError("inside")
    if how == "after":
        raise ValueError("after")
    return "done"


@app.task
async def effect_async(ctx: Context, n: int) -> str:
    async with ctx.transaction() as conn:
        conn.execute("insert into effect values (?)", (n,))
        ctx.log("told")
        ctx.usage(pages=3)
    return "done"


@app.task(executor="process")
def effect_apart(ctx: Context, n: int) -> str:
    with ctx.transaction() as conn:
        conn.execute("insert into effect values (?)", (n,))
        ctx.log("told")
        ctx.usage(pages=3)
    return "done"


@app.task
def commit_slowly(ctx: Context) -> None:
    with ctx.transaction() as conn:
        conn.execute("insert into slow_commit values (1)")


@app.task(executor="process")
def commit_slowly_apart(ctx: Context) -> None:
    commit_slowly.fn(ctx)


@app.task
def poison(path: str) -> None:
    """Kill the current process on every run."""
    write(path, f"poison {current().epoch} {os.getpid()}")
    os.kill(os.getpid(), signal.SIGKILL)


@app.task
async def block_loop(path: str) -> None:
    """Block the event loop until the test calls `Sandbox.let_jobs_finish`."""
    write(path, "started")
    while not signal_file(path).exists():
        time.sleep(0.01)  # noqa: ASYNC251  that is the point


@app.task
def in_thread() -> str:
    return threading.current_thread().name


@app.task
def await_loss(ctx: Context, path: str) -> None:
    """Wait until the lease is lost. A later run returns at once, because its thread would outlive the test."""
    if ctx.epoch > 1:
        return
    ctx.lease.on_lost(lambda: write(path, "told"))
    write(path, "started")
    try:
        while True:
            ctx.lease.check()
            time.sleep(0.01)
    except Exception as error:
        write(path, type(error).__name__)
        raise


@app.task(executor="process")
def flood() -> None:
    sys.stdout.write("x" * 2_000_000)
    sys.stdout.flush()


@app.task(executor="process", retry=ONCE)
def close_everything() -> None:
    os.closerange(0, 256)
    time.sleep(0.2)


@app.task
async def hold_off(ctx: Context, seconds: str) -> None:
    ctx.pause_queue(until=seconds, reason="too many requests")


@app.task
def hold_off_plainly(ctx: Context, seconds: str) -> None:
    ctx.pause_queue(until=seconds, reason="too many requests")


@app.task(executor="process")
def hold_off_apart(ctx: Context, seconds: str) -> None:
    ctx.pause_queue(until=seconds, reason="too many requests")


@app.task(queue="guarded", retry=ONCE, breaker=Breaker(failures=3, cool="1h"))
def guarded(path: str, flag: str) -> str:
    return _unless_broken(path, flag)


@app.task(queue="mending", retry=ONCE, breaker=Breaker(failures=3, cool="200ms"))
async def mending(path: str, flag: str) -> str:
    return _unless_broken(path, flag)


@app.task(executor="process", queue="apart", retry=ONCE, breaker=Breaker(failures=2, cool="1h", ignore=(KeyError,)))
def guarded_apart(path: str, flag: str) -> str:
    if flag == "ignored":
        raise KeyError(flag)
    return _unless_broken(path, flag)


@app.task(retry=ONCE)
def calling(path: str, flag: str) -> str:
    with app.breaker("service", Breaker(failures=2, cool="1h")):
        return _unless_broken(path, flag)


@app.task(executor="process", retry=ONCE)
def calling_apart(path: str, flag: str) -> str:
    with app.breaker("service", Breaker(failures=2, cool="1h")):
        return _unless_broken(path, flag)


@app.task(retry=ONCE)
async def calling_async(path: str, flag: str) -> str:
    async with app.breaker("service", Breaker(failures=2, cool="1h")):
        return _unless_broken(path, flag)


def _unless_broken(path: str, flag: str) -> str:
    write(path, "tried")
    if Path(flag).exists():
        raise OSError("it is down")
    return "done"


@app.task(executor="process", memory="512M", retry=1)
def fail_with_pid(allocate: int) -> None:
    try:
        bytearray(allocate)
    finally:
        raise ValueError(os.getpid())


def wait_until_stopped(ctx: Context, path: str) -> None:
    """Write "began", and at the stop write whether the job will run again."""
    try:
        write(path, "began")
        while True:
            ctx.raise_if_cancelled()
            time.sleep(0.01)
    except BaseException as error:
        write(path, f"again={ctx.will_run_again(error)}")
        raise


@app.task
def cleans_up_plainly(ctx: Context, path: str) -> None:
    wait_until_stopped(ctx, path)


@app.task(executor="process")
def cleans_up_apart(ctx: Context, path: str) -> None:
    wait_until_stopped(ctx, path)


@app.task
async def cleans_up(ctx: Context, path: str) -> None:
    try:
        write(path, "began")
        await asyncio.Event().wait()
    finally:
        write(path, f"again={ctx.will_run_again()}")


@app.task
def narrate(ctx: Context, ledger: str) -> None:
    for _ in range(20_000):
        ctx.stream("token ")
    while not signal_file(ledger).exists():
        time.sleep(0.01)
    ctx.stream("checkpoint ")
    with app.transaction():
        ctx.checkpoint(1)
    with ctx.transaction():
        ctx.stream("end")


@app.task
async def narrate_on_loop(ledger: str) -> None:
    await asyncio.to_thread(narrate, ledger)


@app.task(executor="process")
def narrate_in_child(ledger: str) -> None:
    narrate(ledger)


@app.task(executor="process")
def narrate_in_child_flow(flow: Flow, ledger: str) -> None:
    flow.step(narrate.call(ledger))
