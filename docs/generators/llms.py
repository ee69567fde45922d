"""Add llms.txt to the built site, with a Markdown copy of each page. The format is that of https://llmstxt.org.

Zensical's own plugin needs the address of the site. These links are relative, so they work wherever it is published.
"""

from __future__ import annotations

import re
from pathlib import Path

from docs.generators.site import BUILD, SOURCES

OPTIONAL_SECTION = "Example programs"
"""The section of the index that llms.txt calls "Optional", which tells an assistant that it may skip those links."""
ADVICE = "Read [Relet on one page](i-want-to.md) before you write code. Do not guess Relet's interface from Celery's."

_TEST_COMMENT = re.compile(r"(?ms)^<!-- (?:run|file|setup)\b.*?-->\n")
_ITEM = re.compile(r"(?m)^ *- (.+(?:\n +(?![ -]).+)*)")
_LINK = re.compile(r"\[([^\]]+)\]\([^)]+\)")


def write(sources: Path, site: Path) -> None:
    """Write llms.txt and the pages into the built site. The links in `sources` must already be those of the site."""
    for source in sources.rglob("*.md"):
        copy = site / source.relative_to(sources)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(_TEST_COMMENT.sub("", source.read_text("utf-8")), "utf-8")
    (site / "llms.txt").write_text(llms_txt((sources / "index.md").read_text("utf-8")), "utf-8")


def llms_txt(index: str) -> str:
    """Return the index's summary, and a flat list of links for each of its sections."""
    introduction, *sections = index.split("\n## ")
    summary = " ".join(introduction.split("\n\n")[1].split())
    parts = ["# Relet", f"> {summary}", ADVICE]
    for section in sections:
        title = section.partition("\n")[0]
        entries = [entry for item in _ITEM.findall(section) for entry in _entries(" ".join(item.split()))]
        if entries:
            parts += ["## Optional" if title == OPTIONAL_SECTION else f"## {title}", "\n".join(entries)]
    return "\n\n".join(parts) + "\n"


def _entries(item: str) -> list[str]:
    """Return a line for each link of a list item. The text after a single link becomes its note."""
    links = list(_LINK.finditer(item))
    if len(links) != 1:
        return [f"- {link[0]}" for link in links]
    (link,) = links
    rest = item[link.end() :].rstrip(".")
    note = rest.removeprefix(": ") if rest.startswith(": ") else link[1] + rest
    return [f"- {link[0]}: {note}." if rest else f"- {link[0]}"]


if __name__ == "__main__":
    write(SOURCES, BUILD / "site")
