"""Helpers for the generated pages: build Markdown pages and tables, escape text, and read field docstrings."""

from __future__ import annotations

import ast
import re
import textwrap
from collections.abc import Iterable, Iterator
from typing import Any

_GENERATED_NOTICE = "<!-- Written by docs/generate.py. Do not edit. -->"


def page(title: str, *parts: str) -> str:
    """Join a title, the do-not-edit notice and the non-empty parts into a page."""
    texts = [textwrap.dedent(part).strip() for part in (f"# {title}", _GENERATED_NOTICE, *parts)]
    return "\n\n".join(text for text in texts if text) + "\n"


def table(headers: tuple[str, ...], rows: list[Any]) -> str:
    """Build a table from cells that are already valid Markdown."""
    lines = [headers, ("---",) * len(headers), *rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def cell(text: str) -> str:
    """Prepare text for a table cell: collapse whitespace, escape `|`, and escape `<` outside backticks."""
    pieces = " ".join(text.split()).replace("|", "\\|").split("`")
    pieces[::2] = [piece.replace("<", "\\<") for piece in pieces[::2]]
    return "`".join(pieces)


def code_names(names: Iterable[str]) -> str:
    """List names as code, with commas between them."""
    return ", ".join(f"`{name}`" for name in names)


def anchor(heading: str) -> str:
    """Return the anchor that GitHub and the site give to a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def anchors(text: str) -> set[str]:
    """Return the anchors of all headings of a page."""
    prose = re.sub(r"(?ms)^```.*?^```", "", text)
    headings = re.findall(r"(?m)^#{1,6} (?:!\[\]\(.+?\) )?(.+)$", prose)  # A logo is not part of the anchor.
    return set(map(anchor, headings))


def field_docs(node: ast.ClassDef) -> Iterator[tuple[str, str]]:
    """Yield the name and docstring of each annotated field of a class. The docstring is empty if the field has none."""
    for field, following in zip(node.body, [*node.body[1:], None], strict=True):
        if isinstance(field, ast.AnnAssign):
            doc = (
                following.value.value
                if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant)
                else ""
            )
            yield ast.unparse(field.target), " ".join(str(doc).split())
