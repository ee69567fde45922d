"""A tool can tell which agent run has called it."""

import asyncio

from pydantic_ai import Agent

from relet.introspection.pydantic_ai import calling_run_id


def test_tool_sees_the_id_of_the_innermost_agent_run():
    outer, inner = Agent("test"), Agent("test")
    seen = []

    @inner.tool_plain
    def in_thread() -> None:
        seen.append(calling_run_id())

    @outer.tool_plain
    async def delegate() -> None:
        await inner.run("?", run_id="inner")
        seen.append(calling_run_id())

    asyncio.run(outer.run("?", run_id="outer"))
    assert (seen, calling_run_id()) == (["inner", "outer"], None)
