"""Agents in flows repeat nothing after an upgrade that also changes their model, or after a rollback."""

from pathlib import Path

import pytest

from relet import App
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, ROOT, sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # The earlier release comes from git.

SHOP = """
from pathlib import Path
from pydantic_ai import Agent, DeferredToolRequests, DeferredToolResults
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.exceptions import ModelHTTPError
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel
from relet import App, AsyncFlow, current
from relet.contrib.pydantic_ai import ReletDurability

app = App()
CHOSEN = Path("model").read_text()

def note(effect):
    with open(f"effects-{current().job_id}", "a") as effects:
        print(effect, file=effects)

def offering(cents):
    async def respond(messages, info):
        if not cents:
            raise ModelHTTPError(503, "down")
        note(f"model {cents}")
        parts = [ToolCallPart("voucher"), ToolCallPart("refund", {"cents": cents}), TextPart("done")]
        return ModelResponse([parts[len(messages) // 2]])
    return FunctionModel(respond)

models = {"small": offering(20), "large": offering(200), "down": offering(0)}
capabilities = [ModelFallback(models[CHOSEN]), ReletDurability(models=models, model_retry=1)]
agent = Agent(offering(1), name="support", output_type=[str, DeferredToolRequests], capabilities=capabilities)

@agent.tool_plain
async def voucher() -> None:
    note("voucher")

@agent.tool_plain(requires_approval=True)
async def refund(cents: int) -> None:
    note(f"refund {cents}")

@app.task(name="ticket")
async def ticket(flow: AsyncFlow, rounds: int, falls_back: bool) -> int:
    if rounds > 1:
        await flow.again(rounds - 1, falls_back)
    model = "down" if falls_back else CHOSEN
    first = await agent.run("My parcel is late.", model=model)
    (call,) = first.output.approvals
    decision = DeferredToolResults(approvals={call.tool_call_id: await flow.wait_for("approved", bool)})
    second = await agent.run(message_history=first.all_messages(), deferred_tool_results=decision, model=model)
    return len(first.new_messages()) + len(second.new_messages())
"""


@pytest.mark.parametrize("rolls_back", [False, True])
def test_agent_repeats_nothing_when_the_other_release_resumes_its_flow(
    deployment: MixedDeployment, tmp_path: Path, rolls_back: bool
) -> None:
    old, new = sources_of(LAST_RELEASE), ROOT / "src"
    first, second, later_model, cents = (new, old, "small", 20) if rolls_back else (old, new, "large", 200)
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "model").write_text("small")
    assert deployment.start(new, "migrate", "-m", "relet", "migrate").wait(60) == 0

    worker = deployment.worker(first, "first")
    with App(deployment.url) as app:
        situations = [(1, False), (2, False), (1, True)]
        jobs = [app.enqueue_by_name("ticket", {"rounds": n, "falls_back": falls}) for n, falls in situations]
        until(lambda: all("waits for event" in (job.info().error or "") for job in jobs))
        worker.terminate()
        assert worker.wait(60) == 0

        (tmp_path / "model").write_text(later_model)
        deployment.worker(second, "second")
        app.emit("approved", True)
        for job in jobs:
            assert (job.result(60), job.logs) == (6, [])
            effects = (tmp_path / f"effects-{job.id}").read_text().splitlines()
            assert effects == ["model 20", "voucher", "model 20", "refund 20", f"model {cents}"]
