"""Extracts the source of earlier versions from the git history."""

import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]

RELEASES = {11: "216eb93c", 16: "f7ab320", 21: "2ea93a75", 33: "dd11c244", 38: "bab6b5c0"}
"""The released commits, by the version of their schema."""


def sources_of(commit: str, place: Path) -> Path | None:
    """Extract the package of that commit below `place` and return its path, or None if this clone lacks the commit."""
    archive = subprocess.run(["git", "archive", commit, "src/relet"], cwd=ROOT, check=False, capture_output=True)
    if archive.returncode:
        return None
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=place, check=True)
    return place / "src"
