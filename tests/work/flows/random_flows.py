"""Generate random async flows, and record what their code observes in each run."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from random import Random
from typing import Any, NamedTuple

from relet import App, AsyncFlow, Context, JobFailed, Reject, Retry, StepFailed

STEPS = ("step", "step", "thread", "undoable", "retried", "rejected")
WAITS = ("event", "event", "timed_event", "first", "sleep", "child", "failing_child", "children", "now", "start")
GROUPS = ("sequence", "gather", "gather_all", "race", "race", "as_completed", "task_group", "semaphore", "cleanup")
FAILURES = (StepFailed, JobFailed, ExceptionGroup)


class Node(NamedTuple):
    """A call of a flow method, or a way to combine other nodes. `key` is unique in its program."""

    kind: str
    key: str
    amount: int
    children: tuple[Node, ...] = ()

    def walk(self) -> Iterator[Node]:
        yield self
        for child in self.children:
            yield from child.walk()


def random_program(seed: int) -> Node:
    rng, keys = Random(seed), count()

    def node(depth: int) -> Node:
        key, amount = f"{seed}.{next(keys)}", rng.randrange(1, 4)
        if depth == 3 or (depth and rng.random() < 0.5):
            return Node(rng.choice(STEPS + WAITS), key, amount)
        return Node(rng.choice(GROUPS), key, amount, tuple(node(depth + 1) for _ in range(rng.randrange(2, 4))))

    return node(0)


class RandomFlows:
    """The tasks of the generated flows, and the observations of the current flow."""

    def __init__(self, app: App) -> None:
        self.app = app
        self.rng = Random(0)
        self.runs: list[list[str]] = []
        """What the flow's code has observed in each of its runs."""
        self.cancelled: set[str] = set()
        """The keys of the calls that the flow's code has cancelled."""
        self.restarted: list[str] = []
        """The keys of the steps that started although the flow's code had already cancelled them."""
        self.events: list[str] = []
        """The events that have not been emitted yet."""

        @app.task(name="work", retry=Retry(5))
        async def work(ctx: Context, key: str, kind: str) -> str:
            await self._work(key)
            if kind == "rejected":
                raise Reject(key)
            if kind == "retried" and ctx.attempt == 1:
                raise ValueError(key)
            return key

        @app.task(name="echo")
        def echo(key: str, fails: bool = False) -> str:
            if fails:
                raise Reject(key)
            return key

        @app.task(name="generated", retry=1)
        async def generated(flow: AsyncFlow, seed: int) -> None:
            self.runs.append(observed := [])
            interpreter = Interpreter(self, flow, observed)
            await interpreter.attempt(random_program(seed))
            await flow.sleep("1d", key="last")

        self.work, self.echo, self.generated = work, echo, generated

    def reset(self, seed: int) -> None:
        self.rng = Random(seed)
        self.runs, self.cancelled, self.restarted = [], set(), []
        waits = [node for node in random_program(seed).walk() if node.kind in ("event", "timed_event", "first")]
        self.events = [f"{name}:{node.key}" for node in waits for name in "ab"[: 1 + (node.kind == "first")]]
        self.rng.shuffle(self.events)

    def emit_next(self) -> None:
        if self.events:
            self.app.emit(name := self.events.pop(), name)

    async def _work(self, key: str) -> None:
        """Take a random number of loop iterations, also to clean up after a cancellation."""
        if key in self.cancelled:
            self.restarted.append(key)
        try:
            for _ in range(self.rng.choice((0, 3, 30, 200))):
                await asyncio.sleep(0)
        finally:
            for _ in range(self.rng.choice((0, 0, 40))):
                await asyncio.sleep(0)


class Interpreter:
    """Executes a program in one run of a flow. Each kind of node has a method."""

    def __init__(self, world: RandomFlows, flow: AsyncFlow, observed: list[str]) -> None:
        self.world, self.flow, self.observed = world, flow, observed

    def observe(self, node: Node, what: object) -> None:
        if self.is_leaving:
            return
        self.observed.append(line := f"{node.kind} {node.key}: {what}")
        self.flow.log(f"observed {line}")

    async def execute(self, node: Node) -> str:
        try:
            result = await (self.step(node) if node.kind in STEPS else getattr(self, node.kind)(node))
        except asyncio.CancelledError:
            if not self.is_leaving:
                self.world.cancelled.add(node.key)
            raise
        except FAILURES as error:
            self.observe(node, sorted(map(_failed_key, getattr(error, "exceptions", [error]))))
            raise
        self.observe(node, result)
        return node.key

    @property
    def is_leaving(self) -> bool:
        """Whether the run is over, and the flow's tasks are only being cancelled to free the worker."""
        methods: Any = self.flow._methods  # pyright: ignore[reportPrivateUsage]  a flow's code has no need to know this
        return methods.waiter._order.is_closed

    async def attempt(self, node: Node) -> str:
        with suppress(*FAILURES):
            return await self.execute(node)
        return f"not {node.key}"

    def spawn(self, node: Node) -> list[asyncio.Task[str]]:
        return [asyncio.create_task(self.attempt(child)) for child in node.children]

    # ── calls of flow methods ─────────────────────────────────────────────────────────────────────────────────────

    async def step(self, node: Node) -> str:
        world = self.world
        call = world.echo.call(node.key) if node.kind == "thread" else world.work.call(node.key, node.kind)
        return await self.flow.step(call, key=node.key, undo=world.echo if node.kind == "undoable" else None)

    async def event(self, node: Node) -> object:
        return await self.flow.wait_for(f"a:{node.key}", str)

    async def timed_event(self, node: Node) -> object:
        return await self.flow.wait_for(f"a:{node.key}", str, timeout=f"{node.amount}h")

    async def first(self, node: Node) -> object:
        return await self.flow.first({f"a:{node.key}": str, f"b:{node.key}": str}, timeout=f"{node.amount}h")

    async def sleep(self, node: Node) -> None:
        await self.flow.sleep(f"{node.amount - 1}h", key=node.key)

    async def child(self, node: Node) -> object:
        return await self.flow.run(self.world.echo.options(delay=f"{node.amount - 1}h").call(node.key), key=node.key)

    async def failing_child(self, node: Node) -> object:
        return await self.flow.run(self.world.echo.call(node.key, True), key=node.key)

    async def children(self, node: Node) -> object:
        calls = {n: self.world.echo.options(delay=f"{n}h").call(node.key) for n in range(node.amount)}
        return await self.flow.run_all(calls, key=node.key)

    async def now(self, node: Node) -> object:
        return await self.flow.now(key=node.key)

    async def start(self, node: Node) -> object:
        return await self.flow.start(self.world.echo.call(node.key), key=node.key)

    # ── combinations ──────────────────────────────────────────────────────────────────────────────────────────────

    async def sequence(self, node: Node) -> object:
        results: list[str] = []
        for child in node.children:
            results.append(await self.attempt(child))
            for _ in range(15 * (node.amount - 1)):
                await asyncio.sleep(0)
        return results

    async def gather(self, node: Node) -> object:
        return await asyncio.gather(*map(self.execute, node.children))

    async def gather_all(self, node: Node) -> object:
        return await asyncio.gather(*map(self.attempt, node.children))

    async def race(self, node: Node) -> object:
        tasks = self.spawn(node)
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks if node.amount > 1 else ():
                task.cancel()
        if node.amount == 3:
            await asyncio.wait(tasks)
        return sorted(task.result() for task in done)

    async def as_completed(self, node: Node) -> object:
        return [await result for result in asyncio.as_completed(self.spawn(node))]

    async def task_group(self, node: Node) -> None:
        async with asyncio.TaskGroup() as group:
            for child in node.children:
                group.create_task(self.execute(child))

    async def semaphore(self, node: Node) -> object:
        slots = asyncio.Semaphore(min(2, node.amount))

        async def limited(child: Node) -> str:
            async with slots:
                return await self.attempt(child)

        return await asyncio.gather(*map(limited, node.children))

    async def cleanup(self, node: Node) -> object:
        try:
            return await self.execute(node.children[0])
        finally:
            await self.attempt(node.children[1])


def _failed_key(error: Any) -> str:
    return "group" if isinstance(error, ExceptionGroup) else error.error
