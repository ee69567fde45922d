"""Generate the list of design decisions from their titles."""

from __future__ import annotations

from pathlib import Path

from docs.generators.markdown import page

DECISIONS = Path(__file__).parents[1] / "decisions"


def decisions() -> str:
    """Render decisions/README.md."""
    links = [f"- [{_title_of(file)}]({file.name})" for file in sorted(DECISIONS.glob("[0-9]*.md"))]
    introduction = "Each page explains why one part of Relet is built as it is. You need none of them to use Relet."
    return page("Design decisions", introduction, "\n".join(links))


def _title_of(file: Path) -> str:
    return file.read_text("utf-8").partition("\n")[0].removeprefix("# ")
