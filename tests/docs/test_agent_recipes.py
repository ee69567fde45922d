"""The manual's recipes for other agent libraries, as printed, repeat only the call in which their worker is killed."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from relet import App
from tests.docs.pages import ROOT, blocks_of
from tests.support.programs import require_program
from tests.support.waiting import until

pytestmark = pytest.mark.system  # .ci/install-programs puts the libraries into an environment of their own.

SHOP = """
import asyncio, os
from relet import App, current

app = App()

def note(effect):
    with open("effects", "a") as effects:
        print(effect, current().idempotency_key, file=effects)

async def pay(order):
    note(f"refund-{order}")
    while order == 2 and not os.path.exists("restarted"):
        await asyncio.sleep(0.05)
    return f"refunded {order}"
"""

LANGGRAPH = """
from langchain_core.language_models import FakeListChatModel

async def plan(state):
    note("model")
    return {"messages": [await FakeListChatModel(responses=["refunded 1"]).ainvoke(state["messages"])]}

async def refund(state):
    return {"messages": [("ai", f"{state['messages'][-1].content}, {await pay(2)}")]}
"""

OPENAI_AGENTS = """
from agents import Agent, Model, ModelResponse, Usage, function_tool
from openai.types.responses import ResponseFunctionToolCall, ResponseOutputMessage, ResponseOutputText

class FakeModel(Model):
    async def get_response(self, system_instructions, input, *args, **kwargs):
        note("model")
        done = [item["output"] for item in input if item.get("type") == "function_call_output"]
        if len(done) < 2:
            arguments = '{"order": %d}' % (len(done) + 1)
            item = ResponseFunctionToolCall(
                type="function_call", call_id=os.urandom(8).hex(), name="refund", arguments=arguments
            )
        else:
            text = ResponseOutputText(type="output_text", text=", ".join(done), annotations=[])
            item = ResponseOutputMessage(type="message", id="m", role="assistant", status="completed", content=[text])
        return ModelResponse(output=[item], usage=Usage(requests=1), response_id=None)

    def stream_response(self, *args, **kwargs):
        raise NotImplementedError

@function_tool
async def refund(order: int) -> str:
    return await pay(order)

support = Agent(name="support", model=FakeModel(), tools=[refund])
"""

NO_TRACING = {"LANGSMITH_TRACING": "false", "LANGCHAIN_TRACING_V2": "false", "OPENAI_AGENTS_DISABLE_TRACING": "1"}


@contextmanager
def worker_to_kill(module: str, folder: Path, url: str) -> Iterator[None]:
    env = {key: value for key, value in os.environ.items() if not key.startswith("RELET_")}
    env |= {**NO_TRACING, "PYTHONPATH": str(ROOT / "src"), "RELET_URL": url, "RELET_LOCK_DIR": str(folder / "locks")}
    command = [require_program("python-with-agents"), "-m", "relet", "worker", "-A", f"{module}:app"]
    with subprocess.Popen(command, cwd=folder, env=env) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("module", "fakes", "expected"),
    [
        ("with_langgraph", LANGGRAPH, ["model", "refund-2", "refund-2"]),
        ("with_openai_agents", OPENAI_AGENTS, ["model", "refund-1", "model", "refund-2", "refund-2", "model"]),
    ],
    ids=["langgraph", "openai"],
)
def test_recipe_repeats_only_the_interrupted_call_and_keeps_its_key(
    module: str, fakes: str, expected: list[str], shared_url: str, tmp_path: Path
) -> None:
    (recipe,) = (block for block in blocks_of(ROOT / "examples/agents/README.md") if block.file == f"{module}.py")
    (tmp_path / recipe.file).write_text(recipe.text)
    (tmp_path / "shop.py").write_text(SHOP + fakes)
    effects = tmp_path / "effects"
    effects.touch()

    with App(shared_url) as app:
        job = app.enqueue_by_name(f"{module}.answer", {"question": "Refund orders 1 and 2."})
        with worker_to_kill(module, tmp_path, shared_url):
            until(lambda: "refund-2" in effects.read_text(), 120)
        (tmp_path / "restarted").touch()
        with worker_to_kill(module, tmp_path, shared_url):
            assert (job.result(180), job.logs) == ("refunded 1, refunded 2", [])

    names, keys = zip(*map(str.split, effects.read_text().splitlines()), strict=True)
    assert (list(names), len(set(keys))) == (expected, len(expected) - 1)
