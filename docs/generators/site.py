"""MkDocs hooks that let the same Markdown work in the repository and on the site.

The navigation comes from the headings and lists of docs/index.md. Files outside docs/ that a page links to, such as the
examples and the changelog, become pages below `repository/`.
"""

from __future__ import annotations

import posixpath
import re
import sys
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
# MkDocs loads this file by its path, so the repository root is not on the import path.
sys.path.insert(0, str(ROOT))

from docs.generators.subjects import OVERVIEWS, page_with, subjects_of

IMAGES = (".png", ".svg")

_CODE_OR_LINK = re.compile(r"```.*?```|`[^`\n]*`|\]\((?!\w+:)(?P<path>[^)#\s]+)(?=#?(?P<anchor>[^)\s]*))", re.DOTALL)
_PICTURE = re.compile(r'(?s)<picture>.*?srcset="(.*?)".*?<img src="(.*?)" alt="(.*?)">.*?</picture>')
_SUBJECTS_PLACEHOLDER = re.compile(r"<!-- subjects -->\n(?:.+\n)+")
_INDEX_ENTRY = re.compile(r"^- \[(?P<title>[^\]]+)\]\((?P<path>[^)#]+)\)", re.MULTILINE)


def on_config(config: MkDocsConfig) -> None:
    """Add a section to the navigation for each heading of the index that is followed by a list of pages."""
    navigation: list[dict[str, Any]] = [{"Home": "index.md"}]
    for section in (DOCS / "index.md").read_text("utf-8").split("\n## ")[1:]:
        pages = [
            {entry["title"].replace("`", ""): _navigation_entry((DOCS / entry["path"]).resolve())}
            for entry in _INDEX_ENTRY.finditer(section)
        ]
        if pages:
            navigation.append({section.partition("\n")[0]: pages})
    config.nav = navigation


def _navigation_entry(source: Path) -> str | list[dict[str, str]]:
    subjects = [{subject.title: _site_path(subject.path)} for subject in subjects_of(source)]
    return [{"Overview": _site_path(source)}, *subjects] if subjects else _site_path(source)


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the generated pages and the files outside docs/ that can be reached by links, and point the links to them."""
    generated = {subject.path: subject.text for overview in OVERVIEWS for subject in subjects_of(overview)}
    to_visit = [*generated, *(DOCS / file.src_uri for file in files.documentation_pages())]
    seen = set(to_visit)
    while to_visit:
        source = to_visit.pop()
        path = _site_path(source)
        if source.suffix in IMAGES:
            files.append(File.generated(config, path, abs_src_path=str(source)))
            continue
        text, targets = _with_site_links(source, generated.get(source) or _as_markdown(source))
        if existing := files.get_file_from_path(path):
            existing.content_string = text
        else:
            files.append(File.generated(config, path, content=text))
        new = {target for target in targets - seen if target.exists() and not target.is_relative_to(DOCS)}
        seen |= new
        to_visit += new


def on_page_markdown(markdown: str, page: Page, **_context: Any) -> str:
    """Rank the guides first in search results, and remove the escapes that only GitHub needs."""
    if page.file.src_uri == "repository/CHANGELOG.md":
        # The theme weighs a match in a heading 1,000 times, and even that must rank below the text of a guide.
        page.meta["search"] = {"boost": 0.0002}
    elif page.file.src_uri.startswith("repository/"):
        page.meta["search"] = {"boost": 0.1}
    elif page.file.src_uri.startswith("reference/"):
        page.meta["search"] = {"boost": 0.2}
    markdown = re.sub(r"`[^`\n]*`", lambda code: code[0].replace("\\|", "|"), markdown)
    return markdown.replace("\\<", "&lt;")


def _site_path(source: Path) -> str:
    if source.is_relative_to(DOCS):
        return source.relative_to(DOCS).as_posix()
    path = f"repository/{source.relative_to(ROOT).as_posix()}"
    if source.is_dir():
        return f"{path}/files.md"
    return path if source.suffix in (".md", *IMAGES) else f"{path}.md"


def _with_site_links(source: Path, text: str) -> tuple[str, set[Path]]:
    """Return the text of a page with its links rewritten for the site, and the targets of those links."""
    targets: set[Path] = set()

    def rewrite(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = page_with((source.parent / match["path"]).resolve(), match["anchor"])
        targets.add(target)
        return f"]({posixpath.relpath(_site_path(target), posixpath.dirname(_site_path(source)) or '.')}"

    return _CODE_OR_LINK.sub(rewrite, text), targets


def _as_markdown(source: Path) -> str:
    title = f"# {source.relative_to(ROOT).as_posix()}"
    if source.is_dir():
        names = sorted(child.name for child in source.iterdir() if _is_source(child))
        return "\n".join([title, "", *(f"- [{name}]({source.name}/{name})" for name in names)])
    text = source.read_text("utf-8")
    if source.suffix == ".md":
        links = "".join(f"- [{subject.title}]({source.stem}/{subject.path.name})\n" for subject in subjects_of(source))
        return _PICTURE.sub(r"![\3](\2#only-light)![\3](\1#only-dark)", _SUBJECTS_PLACEHOLDER.sub(links, text))
    return f"{title}\n\n```{source.suffix.removeprefix('.')}\n{text}\n```"


def _is_source(path: Path) -> bool:
    """Return whether a folder's listing should show this entry. Hidden files and the output of builds are left out."""
    if path.name.startswith((".", "__")) or path.name in ("node_modules", "target"):
        return False
    return path.is_dir() or b"\0" not in path.read_bytes()
