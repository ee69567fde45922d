"""Writes measured figures into the documentation, between markers, so that they are never edited by hand."""

import argparse
import json
import re
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).parent.parent.parent
README = ROOT / "README.md"
PRODUCTION = ROOT / "docs" / "how-to" / "production.md"
FIGURES = ROOT / "docs" / "reference" / "figures.md"


def between_marks(page: Path, text: str, mark: str) -> None:
    """Put a text between `<!-- MARK:begin -->` and `<!-- MARK:end -->`. Raises ValueError if the page has no such marks."""
    begin, end = f"<!-- {mark}:begin -->", f"<!-- {mark}:end -->"
    before, found, rest = page.read_text().partition(begin)
    _, closed, after = rest.partition(end)
    if not (found and closed):
        raise ValueError(f"{page} has no marks {begin} and {end}")
    page.write_text(f"{before}{begin}\n{text}\n{end}{after}")


def table_rows(page: Path, mark: str) -> dict[str, list[str]]:
    """Return the cells of the first table after a mark, by the first cell of their row."""
    table = page.read_text("utf-8").partition(f"<!-- {mark}:begin -->\n")[2]
    lines = re.split(r"\n(?!\|)", table)[0].splitlines()[2:]
    return {name: cells for name, *cells in ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)}


def add_tables_flag(parser: argparse.ArgumentParser) -> None:
    """Add the flag through which `benchmarks.page` collects a benchmark's results."""
    parser.add_argument("--tables", metavar="FILE", type=Path, help="save the tables for the manual to this file")


def save_tables(file: Path | None, tables: Mapping[str, str]) -> None:
    """Save Markdown tables by the names of their marks, if a file is given."""
    if file is not None:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps(tables))
