"""The redactor must not mistake Relet's own messages for secrets, because errors and pages redact all their text."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

from relet.formats.redact import Redactor

PACKAGE = Path(__file__).parents[2] / "src" / "relet"
HEADERS = ("Bearer realm=", "curl -X POST ")
"""The beginnings of texts that are sent or shown without redaction."""


def _sentences(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield the string literals that contain a space, with a word in place of each interpolated value."""
    skipped: set[ast.AST] = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            skipped.update(node.values)
            yield (
                node.lineno,
                "".join(str(part.value) if isinstance(part, ast.Constant) else "it" for part in node.values),
            )
        elif isinstance(node, ast.Expr):  # This is a docstring.
            skipped.add(node.value)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in skipped:
            yield node.lineno, node.value


@pytest.mark.slow
def test_secret_redaction_does_not_alter_any_of_relets_own_messages() -> None:
    redactor = Redactor()
    assert not [
        f"{path}:{line}: {text}"
        for path in PACKAGE.rglob("*.py")
        for line, text in _sentences(ast.parse(path.read_text()))
        if " " in text and not text.startswith(HEADERS) and redactor.text(text) != text
    ]
