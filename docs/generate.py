"""Generate the reference pages that are kept in the repository. The site adds those of generators/subjects.py.

python docs/generate.py           write the pages
python docs/generate.py --check   exit with status 1 if any page is out of date
"""

from __future__ import annotations

import posixpath
import sys
from collections.abc import Callable
from pathlib import Path

REFERENCE = Path(__file__).parent / "reference"
# When this file runs as a script, the repository root is not on the import path.
sys.path.insert(0, str(REFERENCE.parents[1]))

from docs.generators.command_line import command_line
from docs.generators.http import http
from docs.generators.lists import errors, masked_names, programs, settings, states
from docs.generators.summaries import methods, options
from docs.generators.transitions import transitions

PAGES: dict[str, Callable[[], str]] = {
    "http-api.md": http,
    "settings.md": settings,
    "programs.md": programs,
    "command-line.md": command_line,
    "states.md": states,
    "errors.md": errors,
    "options.md": options,
    "methods.md": methods,
    "masked-names.md": masked_names,
    "../../src/relet/store/sql/TRANSITIONS.md": transitions,
}


def main(arguments: list[str]) -> int:
    stale = [name for name, render in PAGES.items() if _read(REFERENCE / name) != render()]
    if "--check" in arguments:
        for name in stale:
            print(f"{_shown(name)} is out of date. Run: python docs/generate.py", file=sys.stderr)
        return 1 if stale else 0
    REFERENCE.mkdir(exist_ok=True)
    for name in stale:
        (REFERENCE / name).write_text(PAGES[name](), "utf-8")
        print(f"wrote {_shown(name)}")
    return 0


def _shown(name: str) -> str:
    return posixpath.normpath(f"docs/reference/{name}")


def _read(file: Path) -> str:
    return file.read_text("utf-8") if file.exists() else ""


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
