"""The reference pages that exist only on the site: one for each subject of the Python API and of the records.

The repository has only their overviews. Other pages link to a heading as if it were on the overview, as in
`api.md#context`, so that the link has a target in the repository too, and survives a regrouping of the subjects.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import NamedTuple

from docs.generators.api import api
from docs.generators.markdown import anchor, anchors
from docs.generators.records import records

REFERENCE = Path(__file__).resolve().parents[1] / "reference"
OVERVIEWS = {REFERENCE / "api.md": api, REFERENCE / "json.md": records}


class Subject(NamedTuple):
    """A generated page. No file exists at its path."""

    title: str
    path: Path
    text: str
    anchors: set[str]


@cache
def subjects_of(page: Path) -> list[Subject]:
    """Return the generated pages below an overview. Any other page has none."""
    if page not in OVERVIEWS:
        return []
    subjects: list[Subject] = []
    for title, sections in OVERVIEWS[page]().items():
        text = "\n\n".join([f"# {title}", *sections])
        subjects.append(Subject(title, page.with_suffix("") / f"{anchor(title)}.md", text, anchors(text)))
    return subjects


def page_with(target: Path, heading_anchor: str) -> Path:
    """Return the page to which a link leads on the site."""
    return next((subject.path for subject in subjects_of(target) if heading_anchor in subject.anchors), target)
