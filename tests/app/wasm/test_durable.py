"""Test WebAssembly modules that run as flows, with steps, sleeps and waits."""

import json
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App, Context, Flow, Reject
from relet.errors import DefinitionError, JobFailed, ModuleFailed
from tests.app.wasm.wat import SPIN, module, out, put, status

IMPORTS = """(import "relet" "call" (func $call (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "clock_time_get" (func $clock (param i32 i64 i32) (result i32)))"""


def flow_request(verb: str, **fields: Any) -> str:
    """Return instructions that send a flow request with an empty reply buffer, then fetch the reply and print it."""
    return f"""(drop (call $call {put(json.dumps({"verb": verb, **fields}))} (i32.const 0) (i32.const 0)))
      (call $write (i32.const 1) (i32.const 4096) (call $call (i32.const 0) (i32.const 0) (i32.const 4096) (i32.const 4096)))"""


def as_json_array(*requests: str) -> str:
    return out("[") + out(",").join(requests) + out("]")


PAY = flow_request("step", task="charge", args={"cents": 5}, undo="refund")
ALL_METHODS = as_json_array(
    PAY,
    flow_request("sleep", duration="1ms"),
    flow_request("sleep_until", time="2020-01-01T00:00:00Z", key="past"),
    flow_request("run", task="double", args={"n": 2}),
    flow_request("run_all", calls={"a": {"task": "double", "args": {"n": 3}}}),
    flow_request("wait_for", event="never", timeout="1ms"),
)
VALUES = [{"value": value} for value in (5, None, None, 4, {"a": 6}, None)]


def declare(app: App, folder, body: str):
    ledger: dict[str, int] = {}

    @app.task
    def charge(ctx: Context, cents: int) -> int:
        return ledger.setdefault(ctx.idempotency_key, cents)

    @app.task
    def refund(ctx: Context, cents: int) -> None:
        ledger[ctx.idempotency_key] = -cents

    @app.task
    def double(n: int) -> int:
        if n < 0:
            raise Reject("negative")
        return 2 * n

    @app.task(name="private")
    def private() -> None: ...

    @app.wasm(module(folder, body, IMPORTS), tasks=[charge, refund, double])
    def durable(flow: Flow) -> Any: ...

    return durable, ledger


def test_wasm_flow_can_run_steps_sleep_and_wait_for_events_on_a_real_worker(shared_url, tmp_path):
    with App(shared_url) as app:
        durable, ledger = declare(app, tmp_path, ALL_METHODS)
        with app.worker():
            assert durable.enqueue().result("60s") == VALUES
    assert [*ledger.values()] == [5]


@pytest.mark.slow
def test_wasm_flow_has_the_same_outcome_after_a_crash_between_any_two_steps(app, t, tmp_path):
    durable, _ = declare(app, tmp_path, ALL_METHODS)
    t.crash_everywhere(durable)


def test_waiting_flow_continues_without_repeating_steps_after_its_wasm_module_is_updated(app, t, tmp_path):
    durable, ledger = declare(app, tmp_path, as_json_array(PAY, flow_request("wait_for", event="go")))
    job = durable.enqueue()
    t.run_until_idle()
    module(tmp_path, as_json_array(flow_request("wait_for", event="go"), PAY, flow_request("now")), IMPORTS)
    app.emit("go", {"by": "ann"})
    t.run_until_idle()
    assert (job.result(0)[:2], [*ledger.values()]) == ([{"value": {"by": "ann"}}, {"value": 5}], [5])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("then", "error", "left"),
    [
        (status(65), "rejected", 0),
        (flow_request("step", task="double", args={"n": -1}), "negative", 0),
        ("unreachable", "trapped", 5),
        (flow_request("step", task="private"), "it may use: charge, refund, double", 5),
        (flow_request("step", task="double", args={"n": "x"}), "expected int", 5),
        (flow_request("sleep", duratio="1s"), "invalid request.*duratio", 5),
    ],
    ids=range(6),
)
def test_failed_wasm_flow_is_undone_unless_a_bug_caused_the_failure(app, t, tmp_path, then, error, left):
    durable, ledger = declare(app, tmp_path, PAY + then)
    job = durable.enqueue()
    t.run_until_idle(skip_ahead=True)
    with pytest.raises(JobFailed, match=error):
        job.result(0)
    assert sum(ledger.values()) == left


def test_child_job_is_undone_when_a_wasm_flow_gives_up(app, t, tmp_path):
    pay = flow_request("run", task="charge", args={"cents": 5}, undo="refund")
    durable, ledger = declare(app, tmp_path, pay + status(65))
    durable.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert [*ledger.values()] == [5, -5]


def test_wasm_flow_can_catch_the_failure_of_one_of_its_steps(app, t, tmp_path):
    job = declare(app, tmp_path, flow_request("step", task="double", args={"n": -1}, catch=True))[0].enqueue()
    t.run_until_idle()
    assert job.result(0)["kind"] == "StepFailed"


def test_every_attempt_of_a_wasm_flow_sees_the_same_time_and_random_bytes(app, t, tmp_path):
    as_letters = """(i64.store (i32.const {0}) (i64.or (i64.const 0x4040404040404040)
      (i64.and (i64.const 0x0f0f0f0f0f0f0f0f) (i64.load (i32.const {0})))))"""
    read = "(drop (call $random (i32.const 64) (i32.const 8))) (drop (call $clock (i32.const 0) (i64.const 0) (i32.const 72)))"
    fail = "(call $write (i32.const 2) (i32.const 64) (i32.const 16))" + status(1)
    durable, _ = declare(app, tmp_path, read + as_letters.format(64) + as_letters.format(72) + fail)
    jobs = [durable.enqueue(), durable.enqueue()]
    assert t.run_until_idle(skip_ahead=True) >= 6
    first, second = ({attempt.error for attempt in job.attempts} for job in jobs)
    assert (len(first), len(first | second)) == (1, 2), first
    found = app.flows.show(jobs[0].id)
    with TestClient(app.dashboard(open_to_all=True)) as site:
        shown = site.get(f"/api/v1/jobs/{jobs[0].id}/steps").raise_for_status().text
    assert found.steps[0].result["secret"] not in shown


def test_wasm_flow_must_declare_a_flow_parameter(app, tmp_path):
    def plain() -> None: ...

    task = app.wasm(module(tmp_path, "", IMPORTS))(plain)
    with pytest.raises(ModuleFailed, match="flow: Flow"):
        task()
    with pytest.raises(DefinitionError, match="flow: Flow"):
        app.wasm("m.wasm", name="other", tasks=[task])(plain)


def test_wasm_task_run_as_a_flow_step_is_stopped_by_its_own_timeout(app, tmp_path):
    @app.wasm(module(tmp_path, SPIN), timeout="50ms", retry=1)
    def spin() -> None: ...

    @app.task
    def outer(flow: Flow) -> None:
        flow.step(spin.call())

    with app.worker(), pytest.raises(JobFailed, match=r"spin.*time"):
        outer.enqueue().result("60s")
