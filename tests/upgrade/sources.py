"""The sources of earlier versions, from the history."""

import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]


def sources_of(commit: str, place: Path) -> Path | None:
    """Where the package of that commit is now, below `place`; None: this clone has no history down to it."""
    archive = subprocess.run(["git", "archive", commit, "src/relet"], cwd=ROOT, check=False, capture_output=True)
    if archive.returncode:
        return None
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=place, check=True)
    return place / "src"
