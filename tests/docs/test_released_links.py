"""A link to any page or heading of the last release's manual still works, in the repository and on the site.

If a heading has to move, leave `<a id="old-anchor"></a>` at the sentence that links to its new place.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from docs.generators import site
from docs.generators.markdown import anchors
from tests.docs.pages import ROOT
from tests.support.programs import missing_program
from tests.upgrade.sources import LAST_RELEASE

pytestmark = pytest.mark.slow

OUTSIDE_DOCS = ("CHANGELOG.md", "examples/*/README.md")
"""The pages that the manual's index lists beside those in docs/."""


@pytest.fixture
def release(tmp_path: Path) -> Path:
    """Extract the files of the last release."""
    archive = subprocess.run(["git", "archive", LAST_RELEASE], cwd=ROOT, check=False, capture_output=True)
    if archive.returncode:
        missing_program(f"This clone lacks the release {LAST_RELEASE}. Run `git fetch --unshallow`")
    folder = tmp_path / "release"
    folder.mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)
    return folder


def anchors_by_page(folder: Path, *patterns: str) -> dict[Path, set[str]]:
    pages = sorted(page for pattern in patterns for page in folder.glob(pattern))
    return {page.relative_to(folder): anchors(page.read_text("utf-8")) for page in pages}


def broken_links(released: dict[Path, set[str]], anchors_now: Callable[[Path], set[str]]) -> list[str]:
    """Return the links to released anchors that are gone. A page that is gone has lost at least that of its title."""
    return [f"{page}#{anchor}" for page, old in released.items() for anchor in sorted(old - anchors_now(page))]


def read_if_present(file: Path) -> str:
    return file.read_text("utf-8") if file.exists() else ""


def html_path(page: Path) -> Path:
    """Return the file into which Zensical turns a page."""
    folder = page.parent if page.stem in ("index", "README") else page.with_suffix("")
    return folder / "index.html"


def test_released_pages_and_anchors_still_exist_in_the_repository(release: Path) -> None:
    released = anchors_by_page(release, "README.md", "docs/**/*.md", *OUTSIDE_DOCS)

    assert "dead-letters" in released[Path("docs/how-to/failures.md")]
    assert broken_links(released, lambda page: anchors(read_if_present(ROOT / page))) == []


def test_released_pages_and_anchors_still_exist_on_the_built_site(release: Path, tmp_path: Path) -> None:
    # Some pages exist only on the site, so the release's own generator has to write them from the release's code.
    env = {**os.environ, "PYTHONPATH": str(release / "src")}
    subprocess.run([sys.executable, "-m", "docs.generators.site"], cwd=release, env=env, check=True)
    patterns = ("*.md", "how-to/*.md", "reference/**/*.md", *(f"repository/{pattern}" for pattern in OUTSIDE_DOCS))
    released = anchors_by_page(release / "build/docs", *patterns)

    build = tmp_path / "build"
    site.main(build / "docs")
    subprocess.run([sys.executable, "-m", "zensical", "build", "--config-file", "site.yml"], cwd=build, check=True)

    def ids_on_site(page: Path) -> set[str]:
        return set(re.findall(r'\sid="(.+?)"', read_if_present(build / "site" / html_path(page))))

    assert any(page.is_relative_to("reference/api") for page in released)
    assert broken_links(released, ids_on_site) == []
