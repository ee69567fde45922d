"""Runs the last release's manual and examples on today's code: `python -m tests.upgrade.last_release [PYTEST_OPTIONS]`.

A failure shows that a program which follows that manual has stopped working. Mend the product. If users gain from the
change, give its upgrade step in the changelog, and deselect the test in `UPGRADE_STEPS`.
"""

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.upgrade.sources import LAST_RELEASE, ROOT

ABOUT_THE_PAGES = ("test_links.py", "test_llms.py", "test_reference.py")
"""The files in `tests/docs/` that check the pages themselves, and run nothing that a reader would."""

UPGRADE_STEPS: tuple[str, ...] = ()
"""The ids of the tests that fail until a step of the changelog is taken. Empty this list after a release."""


def main(options: list[str]) -> int:
    archive = subprocess.check_output(["git", "archive", LAST_RELEASE], cwd=ROOT)
    with TemporaryDirectory() as name:
        release = Path(name)
        subprocess.run(["tar", "-x"], input=archive, cwd=release, check=True)
        shutil.rmtree(release / "src")
        for path in ("src", ".git", ".venv"):
            (release / path).symlink_to(ROOT / path)
        # The common fixtures use private names, and one rename would otherwise stop all tests.
        shutil.copy(ROOT / "tests/conftest.py", release / "tests")
        shutil.copy(ROOT / "pyproject.toml", release)  # It declares the markers that those fixtures add.
        shutil.copytree(ROOT / "tests/support", release / "tests/support", dirs_exist_ok=True)
        command = [sys.executable, "-m", "pytest", "tests/docs", "tests/examples", "-m", "not system"]
        command += [f"--ignore=tests/docs/{file}" for file in ABOUT_THE_PAGES]
        command += [f"--deselect={test}" for test in UPGRADE_STEPS]
        return subprocess.run([*command, *options], cwd=release, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
