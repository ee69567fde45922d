"""Runs blocks of a page in this process, one after the other in one namespace: `python play.py < blocks.json`.

Tracebacks name the lines of the page. A block may await at its top level.
"""

import ast
import asyncio
import inspect
import json
import linecache
import sys
from contextlib import ExitStack
from typing import Any


def play(blocks: list[dict[str, Any]], names: dict[str, Any]) -> None:
    """Run the blocks in order."""
    for block in blocks:
        expected = next((mark.partition("=")[2] for mark in block["marks"] if mark.startswith("raises=")), None)
        with ExitStack() as stack:
            if "worker" in block["marks"]:
                stack.enter_context(names["app"].worker(poll="50ms"))
            try:
                run(block["text"], block["page"], block["line"], names)
            except Exception as error:
                if type(error).__name__ != expected:
                    raise
            else:
                assert expected is None, f"{block['page']}:{block['line']}: {expected} was not raised"
        check_flows(block, names)


def check_flows(block: dict[str, Any], names: dict[str, Any]) -> None:
    """Assert that the source check finds nothing in the flows that are known after this block."""
    values = [*names.values()]
    apps = [value for value in values if type(value).__name__ == "App"]
    tasks = [value for value in values if type(value).__name__ in ("Task", "AsyncTask")]
    tasks += [task for app in apps for task in app.tasks.values()]
    if any(task._spec.flow for task in tasks):
        from relet.work.flows.source_check.report import find_mistakes

        lines = ["\n"] * block["line"] + (block["text"] + "\n").splitlines(keepends=True)
        linecache.cache[block["page"]] = (0, None, lines, block["page"])
        mistakes = find_mistakes(tasks)
        assert not mistakes, "\n".join(map(str, mistakes))
        del linecache.cache[block["page"]]


def run(text: str, page: str, line: int, names: dict[str, Any]) -> None:
    """Run one block, which starts on the line after `line` of its page."""
    tree = ast.increment_lineno(ast.parse(text), line)
    code = compile(tree, page, "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    if code.co_flags & inspect.CO_COROUTINE:
        asyncio.run(eval(code, names))  # noqa: S307  the code of our own pages
    else:
        exec(code, names)


if __name__ == "__main__":
    sys.path[0] = ""
    given = json.load(sys.stdin)
    globals().update(given["names"])
    play(given["blocks"], globals())
