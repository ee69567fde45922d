"""MkDocs hooks that let the same Markdown work in the repository and on the site.

The navigation comes from the headings and lists of docs/index.md. Files outside docs/ that a page links to, such as the
examples and the changelog, become pages below `repository/`.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
IMAGES = (".png", ".svg")

_CODE_OR_LINK = re.compile(r"```.*?```|`[^`\n]*`|\]\((?!\w+:)(?P<path>[^)#\s]+)", re.DOTALL)
_INDEX_ENTRY = re.compile(r"^- \[(?P<title>[^\]]+)\]\((?P<path>[^)#]+)\)", re.MULTILINE)


def on_config(config: MkDocsConfig) -> None:
    """Add a section to the navigation for each heading of the index that is followed by a list of pages."""
    navigation: list[dict[str, Any]] = [{"Home": "index.md"}]
    for section in (DOCS / "index.md").read_text("utf-8").split("\n## ")[1:]:
        pages = [
            {entry["title"].replace("`", ""): _site_path((DOCS / entry["path"]).resolve())}
            for entry in _INDEX_ENTRY.finditer(section)
        ]
        if pages:
            navigation.append({section.partition("\n")[0]: pages})
    config.nav = navigation


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the files outside docs/ that can be reached by links, and point the links to them."""
    to_visit = [DOCS / file.src_uri for file in files.documentation_pages()]
    seen = set(to_visit)
    while to_visit:
        source = to_visit.pop()
        path = _site_path(source)
        if source.suffix in IMAGES:
            files.append(File.generated(config, path, abs_src_path=str(source)))
            continue
        text, targets = _with_site_links(source)
        if existing := files.get_file_from_path(path):
            existing.content_string = text
        else:
            files.append(File.generated(config, path, content=text))
        new = {target for target in targets - seen if target.exists() and not target.is_relative_to(DOCS)}
        seen |= new
        to_visit += new


def on_page_markdown(markdown: str, page: Page, **_context: Any) -> str:
    """Rank the guides first in search results, and remove the escapes that only GitHub needs."""
    if page.file.src_uri.startswith(("repository/", "decisions/")):
        page.meta["search"] = {"boost": 0.2}
    elif page.file.src_uri.startswith("reference/"):
        page.meta["search"] = {"boost": 0.5}
    markdown = re.sub(r"`[^`\n]*`", lambda code: code[0].replace("\\|", "|"), markdown)
    return markdown.replace("\\<", "&lt;")


def _site_path(source: Path) -> str:
    if source.is_relative_to(DOCS):
        return source.relative_to(DOCS).as_posix()
    path = f"repository/{source.relative_to(ROOT).as_posix()}"
    if source.is_dir():
        return f"{path}/files.md"
    return path if source.suffix in (".md", *IMAGES) else f"{path}.md"


def _with_site_links(source: Path) -> tuple[str, set[Path]]:
    """Return the page of a file or folder with its links rewritten for the site, and the targets of those links."""
    targets: set[Path] = set()

    def rewrite(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (source.parent / match["path"]).resolve()
        targets.add(target)
        return f"]({posixpath.relpath(_site_path(target), posixpath.dirname(_site_path(source)) or '.')}"

    return _CODE_OR_LINK.sub(rewrite, _as_markdown(source)), targets


def _as_markdown(source: Path) -> str:
    title = f"# {source.relative_to(ROOT).as_posix()}"
    if source.is_dir():
        names = sorted(child.name for child in source.iterdir() if _is_source(child))
        return "\n".join([title, "", *(f"- [{name}]({source.name}/{name})" for name in names)])
    text = source.read_text("utf-8")
    if source.suffix == ".md":
        return re.sub(r'(?s)<picture>.*?<img src="(.*?)" alt="(.*?)">.*?</picture>', r"![\2](\1)", text)
    return f"{title}\n\n```{source.suffix.removeprefix('.')}\n{text}\n```"


def _is_source(path: Path) -> bool:
    """Return whether a folder's listing should show this entry. Hidden files and the output of builds are left out."""
    if path.name.startswith((".", "__")) or path.name in ("node_modules", "target"):
        return False
    return path.is_dir() or b"\0" not in path.read_bytes()
