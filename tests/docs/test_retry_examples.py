"""Check that the retry policies which readers copy keep the default protection against outages."""

import ast
from collections.abc import Iterator

from relet.cli.setup import init
from tests.docs.pages import ROOT, blocks_of, pages

OTHER_POLICIES = {
    "examples/charts/tasks.py": "Retry(1)",  # Drawing a chart calls no service.
    "examples/orchestrator/routines.py": "1",  # The demo shows how failures disable a routine.
}


def sources() -> Iterator[tuple[str, str]]:
    for page in pages():
        yield from ((block.where, block.text) for block in blocks_of(page) if block.language == "python")
    for path in (ROOT / "examples").rglob("*.py"):
        yield path.relative_to(ROOT).as_posix(), path.read_text("utf-8")
    yield from (("relet init", text) for text in vars(init).values() if isinstance(text, str) and "@app.task" in text)


def policies() -> Iterator[tuple[str, ast.expr]]:
    for where, text in sources():
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.keyword) and node.arg == "retry":
                yield where, node.value


def keeps_protection(policy: ast.expr) -> bool:
    given = {keyword.arg: keyword.value for keyword in getattr(policy, "keywords", ())}
    return {"outage", "retry_after"} <= set(given) and given["outage"].value >= 10 and given["retry_after"].value


def test_printed_policies_outlast_an_outage():
    found = list(policies())
    assert {"docs/how-to/failures.md", "relet init"} <= {where.partition(":")[0] for where, _ in found}
    assert {where: ast.unparse(policy) for where, policy in found if not keeps_protection(policy)} == OTHER_POLICIES
