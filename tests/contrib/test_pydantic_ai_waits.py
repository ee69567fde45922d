"""An agent that waits leaves its worker, one that works does not, and one flow's end disturbs no other."""

import asyncio
import sys
from pathlib import Path

import pytest
from pydantic_ai import Agent, RunContext
from pydantic_ai.exceptions import ModelHTTPError

from relet import App, AsyncFlow, current
from relet.contrib.pydantic_ai import ReletDurability
from relet.testing import Harness
from tests.contrib.agents import WAYS_TO_RUN, calls_once, ignore_events, scripted
from tests.support.waiting import until
from tests.work.flows.conftest import *  # noqa: F403  the harness on both engines
from tests.work.flows.conftest import one_engine

pytestmark = pytest.mark.slow


def finish_after_one_wait(app: App, t: Harness, run) -> None:
    """Run a flow that must wait once. A flow that keeps its slot meanwhile would log a warning."""

    @app.task
    async def ask(flow: AsyncFlow) -> str:
        return await run()

    job = ask.enqueue()
    t.run_until_idle()
    assert (job.state, job.logs) == ("scheduled", [])
    t.run_until_idle(skip_ahead=True)
    assert (job.result(0), job.logs) == ("done", [])


@one_engine
@pytest.mark.parametrize("handler", [None, ignore_events])
@pytest.mark.parametrize("run", WAYS_TO_RUN)
@pytest.mark.parametrize("failing", ["tool", "model"])
def test_agent_frees_its_slot_while_it_waits_for_a_retry(app: App, t: Harness, failing: str, run, handler):
    calls = []

    def call(name: str) -> None:
        calls.append(name)
        if name == failing and calls.count(name) == 1:
            raise ModelHTTPError(503, name)

    model = scripted(lambda results: call("model") or ("done" if results else [("tool", {}), ("other", {})]))
    agent = Agent(model, name="a", capabilities=[ReletDurability(event_stream_handler=handler)])
    agent.tool_plain(name="tool")(lambda: call("tool"))
    agent.tool_plain(name="other")(lambda: call("other"))

    finish_after_one_wait(app, t, lambda: run(agent, "?"))

    assert (len(calls), calls.count("other")) == (5, 1)


@one_engine
@pytest.mark.parametrize("delegates", [False, True])
def test_agent_frees_its_slot_while_a_tool_that_is_no_step_waits(app: App, t: Harness, delegates: bool):
    outer = Agent(calls_once("wait"), name="outer", capabilities=[ReletDurability()])
    inner = Agent(calls_once("flaky"), name="inner", capabilities=[ReletDurability()])
    inner.tool_plain(name="flaky")(lambda: 1 / (current().attempt - 1))

    @outer.tool(durable=False)
    async def wait(ctx: RunContext) -> None:
        await (inner.run("?", run_id=ctx.tool_call_id) if delegates else current().sleep("1h"))

    finish_after_one_wait(app, t, lambda: WAYS_TO_RUN[0](outer, "?"))


def with_timeout(app: App, agent: Agent, run=WAYS_TO_RUN[0]):
    @app.task
    async def race(flow: AsyncFlow) -> str:
        answer, timeout = asyncio.create_task(run(agent, "?")), asyncio.create_task(flow.sleep("1h"))
        await asyncio.wait([answer, timeout], return_when=asyncio.FIRST_COMPLETED)
        timeout.cancel()
        return answer.result()

    return race


@one_engine
@pytest.mark.parametrize("run", WAYS_TO_RUN)
def test_agent_that_works_outside_its_steps_is_not_suspended_with_a_waiting_branch(app: App, t: Harness, run):
    agent = Agent(calls_once("look", "quick"), name="a", capabilities=[ReletDurability()])
    agent.tool_plain(name="quick")(lambda: None)

    @agent.instructions
    @agent.tool_plain(durable=False)
    async def look() -> str:
        await asyncio.to_thread(sum, range(1_000_000))
        return "Be brief."

    job = with_timeout(app, agent, run).enqueue()
    t.run_until_idle()

    assert job.result(0) == "done"


MCP_SERVER = """
import asyncio, pathlib, sys
from mcp.server.mcpserver import MCPServer

server, folder = MCPServer("shop"), pathlib.Path(sys.argv[1])

@server.tool()
async def book() -> str:
    with (folder / "calls").open("a") as calls:
        calls.write("x")
    while len((folder / "calls").read_text()) > 1 and not (folder / "go").exists():
        await asyncio.sleep(0.02)
    return "booked"

server.run()
"""


@pytest.fixture
def clerk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Agent:
    """An agent whose MCP server answers its first call at once, and later ones when the file `go` exists."""
    monkeypatch.setenv("FASTMCP_CHECK_FOR_UPDATES", "off")
    from fastmcp.client.transports import StdioTransport
    from pydantic_ai.mcp import MCPToolset

    (tmp_path / "calls").touch()
    transport = StdioTransport(sys.executable, ["-c", MCP_SERVER, str(tmp_path)], keep_alive=False)
    toolset = MCPToolset(transport, id="shop", init_timeout=60)
    return Agent(calls_once("book"), name="clerk", toolsets=[toolset], capabilities=[ReletDurability()])


def test_flow_that_opened_an_mcp_session_can_wait_and_end_while_another_uses_it(
    clerk: Agent, shared_url: str, tmp_path: Path
):
    calls = tmp_path / "calls"

    @clerk.output_validator
    async def until_both_have_called(output: str) -> str:
        await asyncio.to_thread(until, lambda: calls.read_text() == "xx")
        return output

    with App(shared_url) as app:

        @app.task
        async def ticket(flow: AsyncFlow, waits: bool) -> str:
            answer = (await clerk.run("?")).output
            if waits:
                await flow.wait_for("approved")
            return answer

        with app.worker():
            first = ticket.enqueue(True)
            until(calls.read_text)
            second = ticket.enqueue(False)
            try:
                until(lambda: first.state == "scheduled")
                app.emit("approved")
                assert first.result(60) == "done"
            finally:
                (tmp_path / "go").touch()
            assert second.result(60) == "done"
    assert calls.read_text() == "xx"


def test_flow_is_not_suspended_while_its_agent_closes_an_mcp_session(clerk: Agent, shared_url: str):
    with App(shared_url) as app:
        race = with_timeout(app, clerk)
        with app.worker():
            assert race.enqueue().result(60) == "done"
