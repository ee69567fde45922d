"""Test pydantic-ai agents in real flows, with the library's conformance suite and with crashes at every step."""

import asyncio
from collections import Counter
from decimal import Decimal

import pytest
from pydantic_ai import Agent, DeferredToolRequests, DeferredToolResults, RunContext
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun
from pydantic_ai.exceptions import (
    FallbackExceptionGroup,
    ModelAuthenticationError,
    ModelConnectionError,
    ModelHTTPError,
    ModelRateLimitError,
    ModelRequestTimeout,
)
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.test import TestModel
from pydantic_ai.usage import RequestUsage

from relet import App, AsyncFlow, Flow, Snooze, current
from relet.contrib.pydantic_ai import ReletDurability
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.loops import repeat_while
from tests.work.flows.conftest import *  # noqa: F403  the harness on both engines
from tests.work.flows.conftest import one_engine


class Engine:
    """Runs an agent in a flow that never finishes, so that every later run replays it as after a crash."""

    name = "Relet"
    durability = ReletDurability

    def __init__(self, app: App, t: Harness, bed: Bed) -> None:
        self.app, self.t, self.bed = app, t, bed

    async def run(self, agent, prompt: str) -> EngineRun:
        @self.app.task(name="conform")
        async def conform(flow: AsyncFlow) -> None:
            try:
                self.output = (await agent.run(prompt)).output
            except Exception as error:
                self.output = error
            raise Snooze("1d")

        await conform.aenqueue()
        return await self.recover(EngineRun("", ""))

    async def recover(self, run: EngineRun, *, after: int | None = None) -> EngineRun:
        if after is not None:
            self.bed.rows(f"delete from relet.step where seq > {after}")
        self.output = None
        for _ in repeat_while(lambda: self.output is None):
            self.t.advance("1d")
            assert await asyncio.to_thread(self.t.run_until_idle)
        rows = self.bed.rows("select name, state from relet.step order by seq")
        done, failed = ([name for name, state in rows if state == wanted] for wanted in ("done", "failed"))
        return EngineRun("conform", self.output, done, failed=failed)


@one_engine
@pytest.mark.slow
class TestConformance(DurableEngineSuite):
    @pytest.fixture
    def anyio_backend(self) -> str:
        return "asyncio"

    @pytest.fixture
    def engine(self, app: App, t: Harness, bed: Bed) -> Engine:
        return Engine(app, t, bed)


def refund_agent(seen: Counter[str], *, failures: int = 0, approval: bool = False, **options) -> Agent:
    """Return an agent whose model requests two refunds at once and then reports their results."""

    async def model(messages, info) -> ModelResponse:
        seen["model"] += 1
        if len(messages) > 1 and seen["model"] <= 1 + failures:
            raise ModelHTTPError(503, "m")
        calls = [ToolCallPart("refund", {"order": order}) for order in (1, 2)]
        parts = calls if len(messages) == 1 else [TextPart(" ".join(one.content for one in messages[-1].parts))]
        return ModelResponse(parts, usage=RequestUsage(input_tokens=100, output_tokens=10))

    options.setdefault("capabilities", [ReletDurability()])
    agent = Agent(FunctionModel(model, model_name="m"), name="support", **options)

    @agent.tool(requires_approval=approval)
    def refund(ctx: RunContext, order: int) -> str:
        seen[current().idempotency_key] += 1
        return f"{ctx.deps or ''}{order}"

    return agent


def declare_agent_flow(app: App, agent: Agent):
    @app.task(name="ask")
    async def ask(flow: AsyncFlow) -> str:
        return (await agent.run(f"a prompt that changes: {flow.epoch}")).output

    return ask


def tokens(job) -> Decimal:
    return sum(one.amount for one in job.usage if one.kind == "input_tokens")


@pytest.mark.slow
def test_agent_repeats_only_the_interrupted_step_after_a_worker_crash_at_any_point(app: App, t: Harness):
    seen = Counter[str]()

    def check(job) -> None:
        if job.state == "succeeded":
            assert job.result() == "1 2"
            assert seen.pop("model") <= 3
            assert len(seen) == 2, "a repeated tool call has the same idempotency key"

    assert t.crash_everywhere(declare_agent_flow(app, refund_agent(seen)), reset=seen.clear, check=check) > 8


@pytest.mark.slow
def test_failed_model_requests_are_retried_without_counting_tokens_twice(app: App, t: Harness):
    seen = Counter[str]()
    job = declare_agent_flow(app, refund_agent(seen, failures=4)).enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (job.result(), tokens(job), sorted(seen.values())) == ("1 2", 200, [1, 1, 6])
    assert job.logs == []


@pytest.mark.slow
@one_engine
def test_retrying_a_dead_agent_job_resumes_at_the_step_that_failed(app: App, t: Harness):
    seen = Counter[str]()
    job = declare_agent_flow(
        app, refund_agent(seen, failures=1, capabilities=[ReletDurability(model_retry=1)])
    ).enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (job.state, "503" in job.info().error) == ("dead", True)
    app.dead.retry(job.id)
    t.run_until_idle()
    assert (job.result(), sorted(seen.values())) == ("1 2", [1, 1, 3])


@pytest.mark.slow
@one_engine
def test_agent_switches_to_the_fallback_model_when_the_main_model_fails(app: App, t: Harness):
    spare = TestModel(custom_output_text="spare")
    capabilities = [ModelFallback(spare), ReletDurability(model_retry=1, models={"spare": spare})]
    job = declare_agent_flow(app, refund_agent(Counter(), failures=9, capabilities=capabilities)).enqueue()
    t.run_until_idle()
    assert job.result(0) == "spare"


@pytest.mark.slow
@one_engine
def test_flow_waits_for_a_tool_call_to_be_approved_and_then_continues_the_agent(app: App, t: Harness):
    agent = refund_agent(seen := Counter[str](), approval=True, output_type=[str, DeferredToolRequests])

    @app.task(name="ask")
    async def ask(flow: AsyncFlow) -> str:
        first = await agent.run("refund")
        yes = await flow.wait_for("approved", bool)
        results = DeferredToolResults(approvals={call.tool_call_id: yes for call in first.output.approvals})
        return (await agent.run(message_history=first.all_messages(), deferred_tool_results=results)).output

    job = ask.enqueue()
    t.run_until_idle()
    assert seen == {"model": 1}
    app.emit("approved", True)
    t.run_until_idle()
    assert (job.result(0), seen["model"]) == ("1 2", 2)


@pytest.mark.slow
@one_engine
def test_concurrent_agent_runs_in_one_flow_keep_their_own_results_if_each_has_a_run_id(app: App, t: Harness):
    agent = refund_agent(seen := Counter[str]())

    @app.task(name="ask")
    async def ask(flow: AsyncFlow, named: bool) -> list[str]:
        users = "ab" if flow.epoch == 1 else "ba"
        runs = await asyncio.gather(*(agent.run("same", deps=one, run_id=one if named else None) for one in users))
        await flow.sleep("1h")
        return [run.output for run in runs]

    job = ask.enqueue(True)
    t.run_until_idle(skip_ahead=True)
    assert (job.result(0), seen["model"]) == (["b1 b2", "a1 a2"], 4)
    job = ask.enqueue(False)
    t.run_until_idle(skip_ahead=True)
    assert "run_id=" in job.info().error


@pytest.mark.slow
@one_engine
def test_agent_works_in_an_ordinary_async_task_but_is_rejected_in_a_synchronous_flow(app: App, t: Harness):
    agent = refund_agent(Counter())

    @app.task(name="task")
    async def task() -> None:
        await agent.run("a")

    @app.task(name="plain", retry=1)
    def plain(flow: Flow) -> None:
        asyncio.run(agent.run("a"))

    counted, refused = task.enqueue(), plain.enqueue()
    t.run_until_idle()
    assert tokens(counted) == 200
    assert "AsyncFlow" in refused.info().error


@pytest.mark.slow
def test_streamed_agent_run_does_not_call_its_tool_again_when_the_flow_resumes(shared_url: str):
    agent = Agent(TestModel(), name="streams", capabilities=[ReletDurability()])
    calls: list[int] = []

    @agent.tool_plain
    async def page() -> str:
        calls.append(1)
        return "a\0b"

    with App(shared_url) as app:

        @app.task(name="ask")
        async def ask(flow: AsyncFlow) -> str:
            async with agent.run_stream("a") as stream:
                output = await stream.get_output()
            await flow.sleep(1.5)
            return output

        with app.worker():
            job = ask.enqueue()
            assert "page" in job.result(60)
        assert calls == [1]
        assert [one.kind for one in job.usage].count("output_tokens") == 2


def failing_model(error: Exception) -> FunctionModel:
    async def model(messages, info) -> ModelResponse:
        raise error

    return FunctionModel(model)


def errors_in_two_runs(app: App, t: Harness, model) -> list[Exception]:
    """Return the error that the agent raises in the run that asks the model, and in a replay of that run."""
    agent = Agent(model, name="fails", capabilities=[ReletDurability(model_retry=1)])
    caught: list[Exception] = []

    @app.task(name="ask")
    async def ask(flow: AsyncFlow) -> None:
        try:
            await agent.run("?")
        except Exception as error:
            caught.append(error)
        await flow.sleep("1h")

    ask.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert len(caught) == 2
    return caught


@one_engine
@pytest.mark.parametrize(
    "error",
    [
        ModelHTTPError.for_category(ModelAuthenticationError, status_code=401, model_name="m", body={"why": "ü\n"}),
        ModelHTTPError(418, "m", headers={"Retry-After": "8"}),
        ModelConnectionError("m", "refused", phase="connect"),
        ModelRequestTimeout("m", 1.5),
    ],
    ids=["category", "http", "connection", "timeout"],
)
def test_llm_provider_error_keeps_its_class_and_attributes_when_the_flow_is_replayed(
    app: App, t: Harness, error: Exception
):
    attributes = dict(vars(error))
    for caught in errors_in_two_runs(app, t, failing_model(error)):
        assert (type(caught), str(caught)) == (type(error), str(error))
        assert {name: getattr(caught, name) for name in attributes} == attributes


@one_engine
def test_http_errors_of_fallback_models_are_saved_without_cookies(app: App, t: Harness):
    huge = ModelHTTPError(500, "a", "é" * 100_000, headers={"Set-Cookie": "id=1", "X-Request-Id": "7"})
    model = FallbackModel(failing_model(huge), failing_model(ModelHTTPError(503, "b")))
    for caught in errors_in_two_runs(app, t, model):
        assert isinstance(caught, FallbackExceptionGroup)
        first, second = caught.exceptions
        assert (first.status_code, first.headers, second.status_code) == (500, {"x-request-id": "7"}, 503)


def test_rate_limited_llm_request_is_not_retried_before_its_retry_after_time(app: App, t: Harness):
    seen = Counter[str]()

    async def model(messages, info) -> ModelResponse:
        seen["model"] += 1
        if seen["model"] == 1:
            headers = {"Retry-After": "600"}
            raise ModelHTTPError.for_category(ModelRateLimitError, status_code=429, model_name="m", headers=headers)
        return ModelResponse([TextPart("done")])

    job = declare_agent_flow(app, Agent(FunctionModel(model), name="a", capabilities=[ReletDurability()])).enqueue()
    for delay, requests in (("1s", 1), ("599s", 1), ("2s", 2)):
        t.advance(delay)
        t.run_until_idle()
        assert seen["model"] == requests
    assert job.result(0) == "done"


@one_engine
@pytest.mark.parametrize("changes", [False, True])
def test_flow_is_held_if_a_tool_changes_the_agents_dependencies(app: App, t: Harness, changes: bool):
    agent = Agent(TestModel(), name="shop", deps_type=list[str], capabilities=[ReletDurability()])

    @agent.tool
    def add_to_cart(ctx: RunContext[list[str]]) -> int:
        ctx.deps.extend(["book"] * changes)
        return len(ctx.deps)

    @app.task
    async def shop(flow: AsyncFlow) -> None:
        await agent.run("Buy a book.", deps=[])

    job = shop.enqueue()
    t.run_until_idle()
    assert (job.state, "deps changed" in (job.info().error or "")) == ("dead" if changes else "succeeded", changes)
