"""A fake model for the tests of durable agents."""

import json
from collections.abc import Callable

from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart, ToolReturnPart, UserPromptPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel


def scripted(decide: Callable[[list], list[tuple[str, dict]] | str]) -> FunctionModel:
    """Return a model that can also stream.

    `decide` gets the tool results since the last prompt, and returns the answer or (tool, arguments) pairs.
    """

    def decision(messages):
        parts = [part for message in messages for part in message.parts]
        start = max(n for n, part in enumerate(parts) if isinstance(part, UserPromptPart))
        return decide([part.content for part in parts[start:] if isinstance(part, ToolReturnPart)])

    async def respond(messages, info) -> ModelResponse:
        made = decision(messages)
        return ModelResponse([TextPart(made)] if isinstance(made, str) else [ToolCallPart(*call) for call in made])

    async def stream(messages, info):
        made = decision(messages)
        if isinstance(made, str):
            yield made
        else:
            yield {n: DeltaToolCall(tool, json.dumps(arguments)) for n, (tool, arguments) in enumerate(made)}

    return FunctionModel(respond, stream_function=stream)


def calls_once(*tools: str) -> FunctionModel:
    """Return a model that calls these tools at once, and then answers "done"."""
    return scripted(lambda results: "done" if results else [(tool, {}) for tool in tools])


async def ignore_events(ctx, events) -> None:
    async for _ in events:
        pass


async def run_plainly(agent, prompt: str, **options) -> str:
    return (await agent.run(prompt, **options)).output


async def run_stream(agent, prompt: str, **options) -> str:
    async with agent.run_stream(prompt, **options) as stream:
        return await stream.get_output()


async def run_stream_events(agent, prompt: str, **options) -> str:
    async with agent.run_stream_events(prompt, **options) as events:
        return [event async for event in events][-1].result.output


async def run_by_node(agent, prompt: str, **options) -> str:
    async with agent.iter(prompt, **options) as run:
        async for _ in run:
            pass
    return run.result.output


WAYS_TO_RUN = [run_plainly, run_stream, run_stream_events, run_by_node]
