"""An agent repeats nothing when a deploy changes its model, or when its flow starts another round."""

import pytest
from pydantic_ai import Agent
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.exceptions import ModelHTTPError
from pydantic_ai.messages import ModelMessagesTypeAdapter

from relet import App, AsyncFlow
from relet.contrib.pydantic_ai import ReletDurability
from relet.testing import Harness
from tests.contrib.agents import ignore_events, run_plainly, run_stream, scripted
from tests.support.flow_check import check_flows
from tests.work.flows.conftest import *  # noqa: F403  the harness on both engines
from tests.work.flows.conftest import one_engine

pytestmark = pytest.mark.slow


class Support:
    """A flow whose agent sends a voucher and then waits. `deploy` replaces the agent."""

    def __init__(self, app: App) -> None:
        self.effects: list[str] = []
        self.down: set[str] = set()

        @app.task(name="ticket")
        async def ticket(flow: AsyncFlow) -> str:
            answer = await self.run(self.agent, "My parcel is late.", model=self.model)
            await flow.wait_for("closed")
            return answer

        self.ticket = ticket

    def deploy(self, model=None, *, default="a", fallback="", run=run_plainly, attempts=1) -> None:
        models = {name: self._model(name) for name in "abc"}
        capabilities = [ModelFallback(*(models[name] for name in fallback))] if fallback else []
        capabilities.append(ReletDurability(models=models, model_retry=attempts))
        self.agent = Agent(self._model(default), name="support", capabilities=capabilities)
        self.agent.tool_plain(name="voucher")(lambda: self.effects.append("voucher"))
        self.model, self.run = model, run

    def _model(self, name: str):
        def decide(results):
            if name in self.down:
                raise ModelHTTPError(503, name)
            self.effects.append(name)
            return f"answer of {name}" if results else [("voucher", {})]

        return scripted(decide)


@pytest.mark.parametrize(
    ("before", "after", "first"),
    [
        ({"model": "a"}, {"model": "b"}, "a"),
        ({}, {"model": "b"}, "a"),
        ({"model": "a"}, {"default": "b"}, "a"),
        ({}, {"run": run_stream}, "a"),
        ({"run": run_stream, "model": "a"}, {"model": "b"}, "a"),
        ({"default": "c", "fallback": "b"}, {"default": "c", "fallback": "b"}, "b"),
        ({"default": "c", "fallback": "b"}, {"default": "c", "fallback": "a"}, "b"),
        ({"model": "c", "fallback": "b"}, {"model": "b", "fallback": "c"}, "b"),
        ({"default": "c", "fallback": "b"}, {"default": "b"}, "b"),
    ],
    ids=["other", "named", "unnamed", "streams", "no-stream", "same-spare", "new-spare", "swapped", "promoted"],
)
def test_changed_model_repeats_no_request_and_no_tool(app: App, t: Harness, before: dict, after: dict, first: str):
    support = Support(app)
    support.down = {"c"}
    support.deploy(**before)
    job = support.ticket.enqueue()
    t.run_until_idle()

    support.down = set()
    support.deploy(**after)
    assert [(result.ok, result.unused) for result in check_flows(app)] == [(True, ())]
    app.emit("closed")
    t.run_until_idle()

    assert (job.result(0), support.effects, job.logs) == (f"answer of {first}", [first, "voucher", first], [])


@one_engine
@pytest.mark.parametrize("attempts", [1, 5], ids=["dead", "waiting"])
def test_new_model_takes_over_the_request_that_the_old_one_fails(app: App, t: Harness, attempts: int):
    support = Support(app)
    support.deploy("a", attempts=attempts)
    support.agent.instructions(lambda: support.down.update({"a"} if support.effects else ()))
    job = support.ticket.enqueue()
    t.run_until_idle(skip_ahead=attempts == 1)

    support.deploy("b")
    if attempts == 1:
        app.dead.retry(job.id)
    app.emit("closed")
    t.run_until_idle(skip_ahead=True)

    assert (job.result(0), support.effects) == ("answer of b", ["a", "voucher", "b"])


@one_engine
def test_adding_an_event_stream_handler_repeats_no_request(app: App, t: Harness):
    support = Support(app)
    support.deploy()
    job = support.ticket.enqueue()
    t.run_until_idle()

    durability = ReletDurability(event_stream_handler=ignore_events)
    support.agent = Agent(support.agent.model, name="support", capabilities=[durability])
    support.agent.tool_plain(name="voucher")(lambda: support.effects.append("voucher"))
    app.emit("closed")
    t.run_until_idle()

    assert (job.result(0), support.effects) == ("answer of a", ["a", "voucher", "a"])


def test_chat_that_starts_a_round_for_each_message_replays_no_earlier_turn(app: App, t: Harness):
    agent = Agent(scripted(lambda _: "answer"), name="chat", capabilities=[ReletDurability()])
    prepared, table = [], {}
    agent.instructions(lambda: prepared.append(1))

    @app.task
    async def chat(flow: AsyncFlow, turn: int = 0) -> None:
        async for _, text in flow.each("message", str):
            history = [one for n in range(turn) for one in ModelMessagesTypeAdapter.validate_json(table[n])]
            result = await agent.run(text, message_history=history)
            await flow.step(lambda: table.update({turn: result.new_messages_json()}), name="save")  # noqa: B023
            await flow.again(turn + 1)

    chat.enqueue()
    for n in range(5):
        app.emit("message", f"question {n}")
        t.run_until_idle()

    turns = [ModelMessagesTypeAdapter.validate_json(row) for row in table.values()]
    assert [[one.parts[0].content for one in turn] for turn in turns] == [[f"question {n}", "answer"] for n in range(5)]
    assert len(prepared) == 5
