"""The site's llms.txt has the format of llmstxt.org, and leads to Markdown copies of the pages."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from docs.generators import llms, site
from tests.docs.pages import blocks_of
from tests.docs.test_links import links

FORMAT = re.compile(r"# Relet\n\n> .+\n\n[^#\n].+\n(\n## .+\n\n(- \[[^\]]+\]\([^)]+\.md\)(: .+)?\n)+)+")

GROUPED_INDEX = """# Relet

Runs
jobs.

- [Not in a section](a.md)

## Reference

### Python

- [API](api.md): all
  names.
- Rules
  - [Flows](flows.md), and their limits.
- Data: [views](views.md) and [JSON](json.md)

## No list

Only text.

## Example programs

- [Orders](orders.md)
"""


@pytest.mark.slow
def test_llms_txt_leads_to_a_markdown_copy_of_every_page_of_the_index(tmp_path: Path) -> None:
    site.main(tmp_path / "docs")
    built = tmp_path / "site"
    llms.write(tmp_path / "docs", built)

    text = (built / "llms.txt").read_text("utf-8")
    assert FORMAT.fullmatch(text)
    assert re.findall(r"(?m)^## (.+)", text)[-1] == "Optional"
    listed = links(built / "llms.txt")
    assert set(listed) == {link for link in links(built / "index.md") if link.endswith(".md")}
    for page in (built / link for link in listed):
        paths = [link.partition("#")[0] for link in links(page)]
        assert [path for path in paths if path.endswith(".md") and not (page.parent / path).is_file()] == []
        assert not any(block.hidden for block in blocks_of(page))


def test_llms_txt_flattens_sub_headings_and_nested_items() -> None:
    assert llms.llms_txt(GROUPED_INDEX).split("\n\n") == [
        "# Relet",
        "> Runs jobs.",
        llms.ADVICE,
        "## Reference",
        "- [API](api.md): all names.\n- [Flows](flows.md): Flows, and their limits.\n- [views](views.md)\n- [JSON](json.md)",
        "## Optional",
        "- [Orders](orders.md)\n",
    ]
