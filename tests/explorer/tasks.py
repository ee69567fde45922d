"""Declare the tasks of the application under test. Each behaves as its `Call` says, and records what it has done."""

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any

import relet
from relet import AsyncFlow, Context, Flow, Limit, Reject, Retry
from tests.explorer.program import Call

if TYPE_CHECKING:
    from tests.explorer.process import Process

EVENT = "go"
STARTS_PER_TICK = 2
RATE = f"{STARTS_PER_TICK}/5m"
PER_CUSTOMER = Limit("customer", concurrency=1, per="{customer}")
OVERALL = Limit("overall", concurrency=2)
RATED = Limit("rated", rate=RATE, per="{customer}")
LIMITS = {
    "plain": [],
    "limited": [PER_CUSTOMER],
    "limited_twice": [PER_CUSTOMER, OVERALL],
    "rated": [RATED],
    "rated_and_limited": [RATED, OVERALL],
}
"""The tasks that differ only in their limits."""

SAGAS = ("saga", "handled_saga")
"""The same flow without and with handlers."""
PIPELINES = ("pipeline", "handled_pipeline")
"""Like `SAGAS`, for a flow that has nothing to undo, and so has no undo job that would cancel its children."""

CHECKPOINTED_PIECES = ("first", "second")
LAST_PIECE = "last"
ATOMIC_TASKS = ("atomic", "serializable", "atomic_with_outbox")
PIECES = {
    "checkpointed": (*CHECKPOINTED_PIECES, LAST_PIECE),
    **dict.fromkeys(("transactional", *ATOMIC_TASKS), (LAST_PIECE,)),
}
"""The rows that each task must write to the table `ledger` exactly once."""

_OPTIONS: dict[str, Any] = {"retry": Retry(3, "fixed", first=300), "max_crashes": 50}
_WRITE_PIECE = "insert into ledger values (%s, %s, %s)"


def declare_tasks(process: "Process") -> None:
    handlers = _declare_handlers(process)
    _declare_plain_tasks(process, handlers)
    _declare_transactional_tasks(process)
    _declare_atomic_tasks(process)
    _declare_flows(process, handlers)
    _declare_mailbox(process)


def _fail_if_described(process: "Process", name: str) -> None:
    history = process.history
    first_run = history.calls[name].call.first_run
    if first_run != "succeed" and name not in history.failed:
        history.failed.add(name)
        raise Reject("on purpose") if first_run == "reject" else RuntimeError("on purpose")


def _children_of(process: "Process", name: str) -> dict[str, Any]:
    return {child.name: process.build(child) for child in process.history.calls[name].call.children}


def _finish_transaction(process: "Process", name: str) -> None:
    if children := _children_of(process, name):
        process.app.enqueue_many(list(children.values()))
    process.linger()
    _fail_if_described(process, name)


def _declare_handlers(process: "Process") -> dict[str, Any]:
    """Return the options of a task with handlers. Those of the customer "bob" need a second attempt."""

    def handle(ctx: Context, customer: str) -> None:
        if customer == "bob" and ctx.attempt == 1:
            raise RuntimeError("on purpose")

    return {option: process.app.task(name=option, **_OPTIONS)(handle) for option in ("on_failure", "on_cancel")}


def _declare_plain_tasks(process: "Process", handlers: dict[str, Any]) -> None:
    def plain(name: str, customer: str) -> None:
        _fail_if_described(process, name)

    for task, limits in LIMITS.items():
        process.app.task(name=task, limits=limits, **_OPTIONS)(plain)
    process.app.task(name="handled", **handlers, **_OPTIONS)(plain)

    @process.app.chunk_task(name="chunked", size=3, **_OPTIONS)
    def chunked(name: list[str]) -> None:
        for each in name:
            _fail_if_described(process, each)


def _declare_transactional_tasks(process: "Process") -> None:
    app = process.app

    def transactional(ctx: Context, name: str, customer: str) -> None:
        with ctx.transaction() as connection:
            connection.execute(_WRITE_PIECE, (ctx.job_id, name, LAST_PIECE))
            _finish_transaction(process, name)

    def checkpointed(ctx: Context, name: str, customer: str) -> None:
        for done in range(ctx.last_checkpoint(int, 0), len(CHECKPOINTED_PIECES)):
            with app.transaction() as connection:
                connection.execute(_WRITE_PIECE, (ctx.job_id, name, CHECKPOINTED_PIECES[done]))
                process.linger()
                ctx.checkpoint(done + 1)
                process.linger()
            _fail_if_described(process, name)
        transactional(ctx, name, customer)

    app.task(name="transactional", **_OPTIONS)(transactional)
    app.task(name="checkpointed", **_OPTIONS)(checkpointed)


def _declare_atomic_tasks(process: "Process") -> None:
    def declare(task: str, database: Any, **options: Any) -> None:
        @process.app.task(name=task, atomic=database, **options, **_OPTIONS)
        def atomic(ctx: Context, name: str, customer: str) -> None:
            connection = database.session.connection()
            connection.exec_driver_sql("select count(*) from ledger")  # This makes serializable runs conflict.
            connection.exec_driver_sql(_WRITE_PIECE, (ctx.job_id, name, LAST_PIECE))
            _finish_transaction(process, name)

    declare("atomic", process.store_database)
    declare("serializable", process.store_database, isolation="serializable")
    declare("atomic_with_outbox", process.outbox_database)


def _declare_flows(process: "Process", handlers: dict[str, Any]) -> None:
    app = process.app

    @app.task(name="pay")
    def pay(ctx: Context, name: str) -> str:
        process.history.payments[ctx.job_id].add(ctx.idempotency_key)
        return ctx.idempotency_key

    @app.task(name="refund")
    def refund(payment: str) -> None:
        process.history.refunds.add(payment)

    def pipeline(flow: Flow, name: str, customer: str) -> None:
        children = _children_of(process, name)
        if len(children) == 1:
            flow.run(*children.values())
        elif children:
            flow.run_all(children)
        match process.history.calls[name].call.waits_with:
            case "wait_for":
                flow.wait_for(EVENT)
            case "first":
                flow.first({EVENT: bool, "stop": bool})
        _fail_if_described(process, name)

    def saga(flow: Flow, name: str, customer: str) -> None:
        flow.step(pay.call(name), undo=refund)
        flow.publish("status", "paid")
        pipeline(flow, name, customer)
        flow.publish("status", "done")

    for (plain, handled), function in ((SAGAS, saga), (PIPELINES, pipeline)):
        app.task(name=plain, **_OPTIONS)(function)
        app.task(name=handled, **handlers, **_OPTIONS)(function)

    @app.task(name="impatient", **_OPTIONS)
    async def impatient(flow: AsyncFlow, name: str, customer: str) -> None:
        call = Call(f"{name}-child", "saga", waits_with="wait_for")
        child = asyncio.ensure_future(flow.run(process.build(call)))
        timeout = asyncio.ensure_future(flow.sleep("5m"))
        await asyncio.wait([child, timeout], return_when=asyncio.FIRST_COMPLETED)
        timeout.cancel()
        if await flow.cancel(child):
            process.history.cancelled_children.add(call.name)


def _declare_mailbox(process: "Process") -> None:
    def handle(message: str) -> None:
        process.history.handled[message].add(relet.current().idempotency_key)

    @process.app.task(name="mailbox", unique="mailbox", **_OPTIONS)
    def mailbox(flow: Flow) -> None:
        for turn, message in flow.each("message", str, idle="5m"):
            turn.step(partial(handle, message), name="handle")
            match process.history.messages[message].then:
                case "return":
                    return
                case "again":
                    flow.again()
