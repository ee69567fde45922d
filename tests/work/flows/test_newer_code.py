"""Test how old code treats events and child results from newer code, and that waiting for a newer worker uses no rate."""

import json
from asyncio import gather
from collections.abc import Callable
from dataclasses import asdict, make_dataclass
from enum import StrEnum
from typing import Any, Literal

import msgspec
import pydantic
import pytest

from relet import App, AsyncFlow, Flow, Job
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import one_engine, postgres_in_ci
from tests.work.flows.test_rates import limit, limited_by

OldRefund: Any = make_dataclass("Refund", [("amount", int)])
NewRefund: Any = make_dataclass("Refund", [("amount", int), ("dry_run", bool)])
OldModel: Any = pydantic.create_model("Refund", __config__={"extra": "forbid"}, amount=(int, ...))
NewModel: Any = pydantic.create_model("Refund", amount=(int, ...), dry_run=(bool, ...))
OldKind: Any = StrEnum("Kind", ["card"])
NewKind: Any = StrEnum("Kind", ["card", "sepa"])
OldPayment: Any = make_dataclass("Payment", [("kind", Literal["card"])])
NewPayment: Any = make_dataclass("Payment", [("kind", Literal["card", "sepa"])])

NEW_VALUES = pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        pytest.param(OldModel, NewModel, NewModel(amount=5, dry_run=True), id="forbidden field"),
        pytest.param(list[OldPayment], list[NewPayment], [NewPayment("sepa")], id="nested"),
        pytest.param(OldKind, NewKind, NewKind.sepa, id="enum"),
        pytest.param(OldPayment | None, NewPayment | None, NewPayment("sepa"), id="literal"),
        pytest.param(dict[OldKind, int], dict[NewKind, int], {NewKind.sepa: 1}, id="key"),
    ],
)


def deploy(
    app: App, name: str, function: Callable[..., Any], hints: dict[str, Any] | None = None, **options: Any
) -> Any:
    """Declare a task, replacing its earlier code."""
    app.tasks.pop(name, None)
    app.tasks.pop(f"{name}.undo", None)
    function.__annotations__.update(hints or {})
    return app.task(name=name, retry=1, **options)(function)


def waits_for_newer_code(app: App, job: Job[Any]) -> bool:
    return job.state == "scheduled" and "newer code" in " ".join(map(str, app.why(job.id)))


def receiver(app: App, hint: Any, method: str = "wait_for", **options: Any) -> Any:
    def wait_for(flow: Flow) -> str:
        return repr(flow.wait_for("refund", hint))

    def each(flow: Flow) -> str:
        return next(repr(value) for _, value in flow.each("refund", hint))

    def first(flow: Flow) -> str:
        return repr(flow.first({"refund": hint, "other": int})[1])

    async def concurrent(flow: AsyncFlow) -> str:
        return repr((await gather(flow.wait_for("refund", hint), flow.sleep("1s")))[0])

    functions = {"wait_for": wait_for, "each": each, "first": first, "concurrent": concurrent}
    return deploy(app, "receive", functions[method], **options)


def planner(app: App, hint: Any, value: Any) -> Any:
    return deploy(app, "plan", lambda: value, {"return": hint})


@postgres_in_ci
@NEW_VALUES
@pytest.mark.parametrize("method", ["wait_for", "each", "first", "concurrent"])
def test_event_from_newer_code_is_kept_for_a_newer_worker(
    app: App, t: Harness, method: str, old: Any, new: Any, value: Any
):
    job = receiver(app, old, method).enqueue()
    t.run_until_idle()
    app.emit("refund", value)
    t.play("3s")
    assert waits_for_newer_code(app, job)
    receiver(app, new, method)
    t.play("10s")
    assert job.info().result == repr(value)


@one_engine
@pytest.mark.parametrize("is_async", [False, True])
def test_old_worker_keeps_a_plain_event_that_a_newer_worker_has_acted_on(app: App, t: Harness, is_async: bool):
    def with_enum(cls: Any) -> Any:
        def pay(flow: Flow) -> str:
            kind = flow.wait_for("kind", cls)
            flow.sleep("2s")
            return kind

        async def pay_async(flow: AsyncFlow) -> str:
            kind = await flow.wait_for("kind", cls)
            await flow.sleep("2s")
            return kind

        return deploy(app, "pay", pay_async if is_async else pay)

    job = with_enum(OldKind).enqueue()
    t.run_until_idle()
    with_enum(NewKind)
    app.emit("kind", "sepa")
    t.run_until_idle()
    with_enum(OldKind)
    t.play("3s")
    assert waits_for_newer_code(app, job)
    with_enum(NewKind)
    t.play("10s")
    assert job.info().result == "sepa"


@one_engine
def test_event_sent_through_the_admin_api_is_kept_for_a_newer_worker(app: App, t: Harness):
    job = receiver(app, OldModel).enqueue()
    app.flows.emit("refund", NewRefund(5, True))
    t.run_until_idle()
    assert waits_for_newer_code(app, job)


@one_engine
def test_old_worker_does_not_replay_the_winner_of_first_without_its_new_field(app: App, t: Harness):
    def with_class(cls: Any) -> Any:
        def race(flow: Flow) -> None:
            flow.first({"refund": cls, "other": int})
            flow.sleep("1s")

        return deploy(app, "race", race)

    job = with_class(NewRefund).enqueue()
    app.emit("refund", NewRefund(5, True))
    t.run_until_idle()
    with_class(OldModel)
    t.play("3s")
    assert waits_for_newer_code(app, job)


@one_engine
@pytest.mark.parametrize(
    "value",
    [NewRefund(5, True), asdict(NewRefund(5, True)), make_dataclass("Order", [("amount", int), ("note", str)])(5, "")],
)
def test_extra_keys_of_an_event_cause_no_delay(app: App, t: Harness, value: Any):
    job = receiver(app, OldRefund).enqueue()
    app.emit("refund", value)
    t.run_until_idle()
    assert job.info().result == "Refund(amount=5)"


@postgres_in_ci
@NEW_VALUES
@pytest.mark.parametrize("method", ["wait_for", "each", "first"])
def test_plain_event_is_kept_for_a_newer_worker_if_newer_code_began_the_wait(
    app: App, t: Harness, method: str, old: Any, new: Any, value: Any
):
    job = receiver(app, new, method).enqueue()
    t.run_until_idle()
    receiver(app, old, method)
    app.emit("refund", value.model_dump() if new is NewModel else json.loads(msgspec.json.encode(value)))
    t.play("3s")
    assert waits_for_newer_code(app, job)
    receiver(app, new, method)
    t.play("10s")
    assert job.info().result == repr(value)


@one_engine
@pytest.mark.parametrize("invalid", [{"kind": "sepa"}, OldPayment("typo"), NewPayment(7)])
@pytest.mark.parametrize("method", ["wait_for", "each", "first", "concurrent"])
def test_invalid_event_is_skipped_without_a_delay(app: App, t: Harness, method: str, invalid: Any):
    job = receiver(app, OldPayment, method).enqueue()
    t.play("2s")
    app.emit("refund", invalid)
    app.emit("refund", OldPayment("card"))
    t.run_until_idle()
    assert job.info().result == "Payment(kind='card')"


@one_engine
@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "events"), [(OldModel, [NewRefund(5, True), OldModel(amount=5)]), (OldKind, [NewKind.sepa, OldKind.card])]
)
def test_flow_continues_on_old_code_if_no_newer_worker_comes(app: App, t: Harness, hint: Any, events: list[Any]):
    job = receiver(app, hint).enqueue()
    for event in events:
        app.emit("refund", event)
    t.play("61m")
    assert job.info().result == repr(events[1])


@one_engine
@NEW_VALUES
def test_argument_from_newer_code_is_left_to_a_newer_worker(app: App, t: Harness, old: Any, new: Any, value: Any):
    job = deploy(app, "take", lambda x: f"{x!r}", {"x": new}).enqueue(value)
    deploy(app, "take", lambda x: f"{x!r}", {"x": old})
    t.play("3s")
    assert waits_for_newer_code(app, job)
    deploy(app, "take", lambda x: f"{x!r}", {"x": new})
    t.play("10s")
    assert job.info().result == repr(value)


@one_engine
@pytest.mark.parametrize("invalid", [7, None, ["card"]])
def test_enum_argument_of_the_wrong_type_fails_without_a_delay(app: App, t: Harness, invalid: Any):
    job = app.enqueue_by_name("take", {"x": invalid})
    deploy(app, "take", lambda x: None, {"x": OldKind})
    t.run_until_idle()
    assert job.state == "dead"


@one_engine
def test_new_enum_value_in_the_result_of_a_child_job_is_left_to_a_newer_worker(app: App, t: Harness):
    @app.task
    def parent(flow: Flow) -> str:
        kind = flow.run(app.tasks["plan"].call(), name="plan")
        flow.sleep("1s")
        return kind

    planner(app, NewKind, NewKind.sepa)
    job = parent.enqueue()
    t.run_until_idle()
    planner(app, OldKind, None)
    t.play("3s")
    assert waits_for_newer_code(app, job)
    planner(app, NewKind, None)
    t.play("10s")
    assert job.info().result == "sepa"


@postgres_in_ci
@limited_by
@pytest.mark.parametrize("concurrency", [None, 1])
def test_jobs_use_their_rate_only_when_a_newer_worker_starts_them(
    app: App, t: Harness, bed: Bed, kind: str, concurrency: int | None
):
    options = limit(bed, kind, "3/h;5/day", concurrency)
    call = deploy(app, "call", lambda dry_run: None, **options)
    jobs = [call.enqueue(True) for _ in range(4)]
    deploy(app, "call", lambda: None, **options)
    t.play("4s")
    assert all(job.info().releases >= 2 for job in jobs)
    deploy(app, "call", lambda dry_run: None, **options)
    t.play("30s")
    assert sum(job.state == "succeeded" for job in jobs) == 3


@postgres_in_ci
@limited_by
def test_flow_that_waits_for_a_newer_worker_uses_its_rate_once(app: App, t: Harness, bed: Bed, kind: str):
    options = limit(bed, kind, "3/h")
    receive = receiver(app, OldModel, **options)
    jobs = [receive.enqueue()]
    app.emit("refund", NewRefund(5, True))
    t.play("10s")
    assert jobs[0].info().releases >= 3
    receive = receiver(app, NewRefund, **options)
    jobs += [receive.enqueue() for _ in range(3)]
    app.emit("refund", NewRefund(5, True))
    t.play("30s")
    assert [job.state == "succeeded" for job in jobs] == [True, True, True, False]
