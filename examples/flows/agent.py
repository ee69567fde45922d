"""An LLM agent in which each model call and each tool call is a step.

After a crash the flow continues where it stopped, so finished calls are not paid for again.
"""

import os
import time
from collections.abc import Callable
from typing import Any

from examples.flows import model
from examples.flows.model import Json
from relet import App, Context, Flow, Reject, Retry

app = App()
complete = app.mock(model.scripted)(model.complete)

MAX_TURNS = 20
ORDERS = {"1042": "one desk lamp, shipped as parcel DE-001042"}
PARCELS = {"DE-001042": "in Leipzig, delivery tomorrow"}


def find_order(number: str) -> str:
    """Look up an order by its number."""
    return ORDERS.get(number, "no such order")


def track_parcel(number: str) -> str:
    """Ask the carrier where a parcel is, by its tracking number."""
    time.sleep(float(os.environ.get("CARRIER_SECONDS", "0")))
    return PARCELS.get(number, "no such parcel")


TOOLS: dict[str, Callable[..., str]] = {tool.__name__: tool for tool in (find_order, track_parcel)}
SCHEMA = {"type": "object", "properties": {"number": {"type": "string"}}, "required": ["number"]}


@app.task(name="agent.answer")
def answer(flow: Flow, question: str) -> str:
    """Answer a question with the model and its tools. Each run rebuilds the conversation from the recorded steps."""
    messages: list[Json] = [{"role": "user", "content": question}]
    for turn in range(1, MAX_TURNS + 1):
        reply = flow.step(ask_model.call(messages), key=turn, retry=Retry(outage=20))
        uses = [block for block in reply if block["type"] == "tool_use"]
        if not uses:
            return "".join(block.get("text", "") for block in reply)
        results: list[Json] = []
        for use in uses:
            output = flow.step(use_tool.call(use["name"], use["input"]), name=use["name"], key=use["id"])
            results.append({"type": "tool_result", "tool_use_id": use["id"], "content": output})
        messages += [{"role": "assistant", "content": reply}, {"role": "user", "content": results}]
    raise Reject(f"The model gave no final answer within {MAX_TURNS} turns.")


@app.task(name="agent.ask_model", timeout="2m")
def ask_model(ctx: Context, messages: list[Json]) -> list[Json]:
    tools = [{"name": name, "description": tool.__doc__, "input_schema": SCHEMA} for name, tool in TOOLS.items()]
    reply = complete(messages, tools)
    usage = reply["usage"]
    ctx.llm(reply["model"], input_tokens=usage["input_tokens"], output_tokens=usage["output_tokens"])
    return reply["content"]


@app.task(name="agent.use_tool", timeout="1m")
def use_tool(name: str, arguments: dict[str, Any]) -> str:
    """Call a tool. An invalid call is returned to the model as an error text, whereas a failing tool is retried."""
    if name not in TOOLS or arguments.keys() != {"number"}:
        return f"error: the tools are {', '.join(TOOLS)}, and each takes a number"
    return TOOLS[name](str(arguments["number"]))
