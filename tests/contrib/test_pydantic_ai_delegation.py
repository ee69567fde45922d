"""Each tool call of an agent that runs inside a step has an idempotency key of its own, which is the same in each try."""

import asyncio

import pytest
from pydantic_ai import Agent, RunContext
from pydantic_ai.exceptions import ModelHTTPError

from relet import App, AsyncFlow, Flow, current
from relet.contrib.pydantic_ai import ReletDurability
from relet.testing import Harness
from tests.contrib.agents import WAYS_TO_RUN, calls_once, run_plainly, scripted
from tests.support.flow_check import check_flows
from tests.work.flows.conftest import *  # noqa: F403  the harness on both engines
from tests.work.flows.conftest import one_engine

pytestmark = pytest.mark.slow

SUPPLIERS = ["ann", "bob", "cy"]


class Office:
    """A clerk that pays each supplier, in another order whenever it is asked from the start, and a bank."""

    def __init__(self, *, fails_after: int | None = None, at_once: bool = False, durable: bool = True) -> None:
        self.bank: dict[str, str] = {}
        self.order = list(SUPPLIERS)
        self.requests = 0

        def decide(paid):
            nonlocal fails_after
            self.requests += 1
            if len(paid) == fails_after:
                fails_after = None
                raise ModelHTTPError(503, "clerk")
            if not paid:
                self.order = self.order[1:] + self.order[:1]
            calls = [("pay", {"to": name, "memo": f"\0{self.requests}"}) for name in self.order if name not in paid]
            return (calls if at_once else calls[:1]) or "paid"

        self.clerk = Agent(scripted(decide), name="clerk", capabilities=[ReletDurability()] * durable)

        @self.clerk.tool
        def pay(ctx: RunContext, to: str, memo: str) -> str:
            self.bank.setdefault(current().idempotency_key, f"{ctx.deps or ''}{to}")
            return to

    @property
    def paid(self) -> list[str]:
        return sorted(self.bank.values())


def delegating_flow(app: App, delegate, calls: int = 1, **options):
    manager = Agent(calls_once(*["delegate"] * calls), name="manager", capabilities=[ReletDurability()])

    @manager.tool(name="delegate", **options)
    async def tool(ctx: RunContext) -> None:
        await delegate(ctx)

    @app.task
    async def payouts(flow: AsyncFlow) -> str:
        answer = await run_plainly(manager, "Pay the suppliers.")
        await flow.sleep("1h")
        return answer

    return payouts


def finish(t: Harness, task) -> list[str]:
    """Run a job to its end, and return its log."""
    job = task.enqueue()
    t.run_until_idle(skip_ahead=True)
    job.result(0)
    return [line.message for line in job.logs]


@pytest.mark.parametrize("run", WAYS_TO_RUN)
@pytest.mark.parametrize("at_once", [False, True])
def test_delegated_agent_pays_each_supplier_once_although_its_step_is_retried(app: App, t: Harness, at_once: bool, run):
    office = Office(fails_after=3 if at_once else 2, at_once=at_once)
    job = delegating_flow(app, lambda ctx: run(office.clerk, "Pay.")).enqueue()
    t.run_until_idle()
    assert [(result.ok, result.unused) for result in check_flows(app)] == [(True, ())]
    t.run_until_idle(skip_ahead=True)

    assert (job.result(0), office.paid, job.logs) == ("done", SUPPLIERS, [])
    answered = 2 if at_once else 4
    assert office.requests == answered + 1
    assert [one.kind for one in job.usage].count("output_tokens") == answered + 2


@pytest.mark.parametrize("is_step", [True, False])
def test_delegated_agent_pays_each_supplier_once_after_a_crash_at_any_point(app: App, t: Harness, is_step: bool):
    office = Office()
    flow = delegating_flow(app, lambda ctx: office.clerk.run("Pay.", run_id=ctx.tool_call_id), durable=is_step)

    def paid_once(job) -> None:
        assert office.paid == SUPPLIERS if job.state == "succeeded" else len(set(office.paid)) == len(office.paid)

    assert t.crash_everywhere(flow, reset=office.bank.clear, check=paid_once) > 8


@one_engine
@pytest.mark.parametrize("is_step", [True, False])
def test_two_delegations_do_not_share_keys(app: App, t: Harness, is_step: bool):
    office = Office(at_once=True)
    flow = delegating_flow(app, lambda ctx: office.clerk.run("Pay.", run_id=ctx.tool_call_id), 2, durable=is_step)
    assert (finish(t, flow), office.paid) == ([], sorted(SUPPLIERS * 2))


@one_engine
def test_agents_keep_their_keys_through_two_levels_of_delegation(app: App, t: Harness):
    office = Office(fails_after=3, at_once=True)
    middle = Agent(calls_once("east", "west"), name="middle", capabilities=[ReletDurability()])

    async def region() -> None:
        await office.clerk.run("Pay.")

    for name in ("east", "west"):
        middle.tool_plain(name=name, sequential=True)(region)

    assert (finish(t, delegating_flow(app, lambda ctx: middle.run("Pay."))), office.paid) == ([], sorted(SUPPLIERS * 2))


@one_engine
@pytest.mark.parametrize("second_try", ["xyz", "yxz", "yz"])
def test_runs_of_one_step_keep_their_keys_if_the_next_try_reorders_or_skips_them(app: App, t: Harness, second_try: str):
    office = Office(at_once=True)

    async def delegate(ctx) -> None:
        is_first = current().attempt == 1
        await asyncio.gather(*(office.clerk.run("Pay.", deps=one) for one in ("xy" if is_first else second_try)))
        assert not is_first

    assert finish(t, delegating_flow(app, delegate)) == []
    assert office.paid == [one + name for one in "xyz" for name in SUPPLIERS]


@pytest.mark.parametrize("is_async", [False, True])
def test_agent_in_a_synchronous_step_pays_each_supplier_once(app: App, t: Harness, is_async: bool):
    office = Office(fails_after=2)

    def pay() -> None:
        asyncio.run(office.clerk.run("Pay."))

    async def async_flow(flow: AsyncFlow) -> None:
        await flow.step(pay)

    def plain_flow(flow: Flow) -> None:
        flow.step(pay)

    assert (finish(t, app.task(async_flow if is_async else plain_flow)), office.paid) == ([], SUPPLIERS)


@one_engine
def test_step_that_rejects_the_answer_of_its_agent_gets_a_new_one(app: App, t: Harness):
    answers = iter(["bad", "good"])
    model = scripted(lambda results: next(answers) if results else [("look", {})])
    agent = Agent(model, name="writer", capabilities=[ReletDurability()])
    agent.tool_plain(name="look")(lambda: "fact")

    async def delegate(ctx) -> None:
        assert await run_plainly(agent, f"It is try {current().attempt}.") == "good"

    assert finish(t, delegating_flow(app, delegate)) == [], "no tool has read its key"


@one_engine
def test_retry_from_the_step_is_new_work(app: App, t: Harness):
    office = Office()

    @app.task(retry=1)
    async def payouts(flow: AsyncFlow) -> None:
        await flow.step(lambda: run_plainly(office.clerk, "Pay."), name="pay")
        raise ValueError

    job = payouts.enqueue()
    t.run_until_idle()
    assert [step.name for step in app.flows.show(job.id).steps] == ["pay"]  # The saved responses are not shown.
    assert app.dead.retry_from(job.id, "pay") == ["pay"]
    t.run_until_idle()
    assert office.paid == sorted(SUPPLIERS * 2)


@one_engine
def test_log_warns_if_the_prompt_has_changed_between_tries(app: App, t: Harness):
    office = Office(fails_after=2)
    (warning,) = finish(t, delegating_flow(app, lambda ctx: office.clerk.run(f"It is try {current().attempt}.")))
    assert ("prompt, history or deps have changed" in warning, len(office.paid)) == (True, 3)


def test_agent_in_a_transaction_keeps_its_keys_in_a_retry_and_warns_of_a_crash(app: App, t: Harness):
    office = Office(fails_after=2)

    async def delegate(ctx) -> None:
        async with current().transaction():
            await office.clerk.run("Pay.")

    warnings = finish(t, delegating_flow(app, delegate))
    assert (office.paid, ["open transaction" in one for one in warnings]) == (SUPPLIERS, [True, True])


@one_engine
def test_log_warns_if_a_response_is_too_large_to_save(app: App, t: Harness):
    model = scripted(lambda results: "done" if results else [("send", {"text": "x" * app._max_payload_bytes})])
    agent = Agent(model, name="writer", capabilities=[ReletDurability()])

    @agent.tool_plain
    def send(text: str) -> str:
        return current().idempotency_key

    (warning,) = finish(t, delegating_flow(app, lambda ctx: agent.run("Write.")))
    assert "max_payload" in warning


@one_engine
def test_log_warns_if_the_delegated_agent_lacks_the_capability(app: App, t: Harness):
    office = Office(durable=False)
    (warning,) = finish(t, delegating_flow(app, lambda ctx: office.clerk.run("Pay.")))
    assert "Add ReletDurability" in warning


@one_engine
def test_tools_in_an_ordinary_job_keep_the_key_of_the_job_and_the_log_warns(app: App, t: Harness):
    office = Office()

    @app.task
    async def payouts() -> None:
        await office.clerk.run("Pay.")

    job = payouts.enqueue()
    t.run_until_idle()
    assert (list(office.bank), ["Run the agent in a flow" in one.message for one in job.logs]) == (
        [str(job.id)],
        [True],
    )
