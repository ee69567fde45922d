"""The parts of the package that depend on where the repository is published: its metadata, and the guide in the wheel.

Neither a package page nor an installed file can resolve relative links. The address is $PROJECT_URL, else the git remote
`origin` if that is on GitHub or GitLab. Without one, links become the paths of their files, which the sdist holds. The
README's commands for a checkout are replaced by those for the published package.
"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

_LINK = re.compile(r"\[([^\]\n]+)\]\((?!\w+:|#)([\w./#-]+)\)")
_IMAGE = re.compile(r'\b(src|srcset)="(?!\w+:)')
_TEST_COMMENT = re.compile(r"(?ms)^<!-- (?:run|file|setup)\b.*?-->\n")
_INSTALL_FROM_CHECKOUT = re.compile(r"(?s)<!-- install:begin -->.*?<!-- install:end -->")
_INSTALL_FROM_INDEX = """It needs Python 3.11 or newer:

```console
$ pip install 'relet[postgres,web]'    # the extras add the PostgreSQL driver and the dashboard
$ relet demo                           # kills and freezes workers, and checks that no job is lost
```"""
_PAGES = {
    "Documentation": "/blob/HEAD/docs/index.md",
    "Changelog": "/blob/HEAD/CHANGELOG.md",
    "Issues": "/issues",
    "Source": "",
}


class Links(MetadataHookInterface):
    """Fills in `readme` and `urls`."""

    def update(self, metadata: dict[str, Any]) -> None:
        root = Path(self.root)
        home = os.environ.get("PROJECT_URL", "").rstrip("/") or _origin(root)
        readme = _INSTALL_FROM_CHECKOUT.sub(_INSTALL_FROM_INDEX, (root / "README.md").read_text("utf-8"))
        metadata["readme"] = {"content-type": "text/markdown", "text": _with_links(readme, home)}
        metadata["urls"] = {name: home + path for name, path in _PAGES.items() if home}


class Guide(BuildHookInterface):
    """Adds docs/i-want-to.md to the wheel as relet/GUIDE.md."""

    _folder: TemporaryDirectory[str] | None = None

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":  # Python imports the checkout, so the file would not be beside the package.
            return
        page = _TEST_COMMENT.sub("", Path(self.root, "docs/i-want-to.md").read_text("utf-8"))
        home = self.metadata.core.urls.get("Source", "")  # An sdist remembers this in its PKG-INFO.
        text = _with_links(_LINK.sub(r"[\1](docs/\2)", page), home)
        note = f"This copy describes Relet {self.metadata.version}. The other pages are in Relet's repository and its sdist."
        self._folder = TemporaryDirectory()
        guide = Path(self._folder.name, "GUIDE.md")
        guide.write_text(text.replace("\n\n", f"\n\n{note}\n\n", 1), "utf-8", newline="\n")
        build_data["force_include"][str(guide)] = "relet/GUIDE.md"

    def finalize(self, *_: object) -> None:
        if self._folder:
            self._folder.cleanup()


def _origin(root: Path) -> str:
    """Without the credentials that a remote may hold."""
    command = ["git", "--git-dir", root / ".git", "remote", "get-url", "origin"]
    try:
        remote = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    except OSError:
        return ""
    found = re.search(r"[/@](github\.com|gitlab\.com)[:/]([\w./-]+?)(?:\.git)?/?$", remote)
    return f"https://{found[1]}/{found[2]}" if found else ""


def _with_links(markdown: str, home: str) -> str:
    if not home:
        return _LINK.sub(r"\1 (`\2`)", re.sub(r"(?s)<picture>.*?</picture>\n*", "", markdown))
    return _IMAGE.sub(rf'\1="{home}/raw/HEAD/', _LINK.sub(rf"[\1]({home}/blob/HEAD/\2)", markdown))
