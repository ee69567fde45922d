"""Runs the last release's tests on today's code: `python -m tests.upgrade.last_release [PYTEST_OPTIONS]`.

A test that fails shows a change that users may notice. Mend the product, or give the reason in `last_release.toml`.
This file is also the pytest plug-in of that run.
"""

import gc
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
LISTS = tomllib.loads((HERE / "last_release.toml").read_text())


def main(options: list[str]) -> int:
    from tests.upgrade.sources import LAST_RELEASE

    archive = subprocess.check_output(["git", "archive", LAST_RELEASE], cwd=ROOT)
    with TemporaryDirectory() as name:
        release = Path(name)
        subprocess.run(["tar", "-x"], input=archive, cwd=release, check=True)
        shutil.rmtree(release / "src")
        for path in ("src", ".git", ".venv"):
            (release / path).symlink_to(ROOT / path)
        (release / "last_release.py").symlink_to(HERE / "last_release.py")
        shutil.copy(ROOT / "package.json", release)  # A test compares its version with that of the source.
        # The common fixtures use private names, and one rename would otherwise stop all tests.
        shutil.copy(ROOT / "tests/conftest.py", release / "tests")
        shutil.copytree(ROOT / "tests/support", release / "tests/support", dirs_exist_ok=True)
        for path in LISTS["replaced"]:
            shutil.copy(ROOT / "tests" / path, release / "tests" / path)
        ignored = [f"--ignore=tests/{path}" for path in LISTS["internal"]]
        command = [sys.executable, "-m", "pytest", "-plast_release", "-m", "not release and not system", *ignored]
        return subprocess.run([*command, *options], cwd=release, check=False).returncode


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    report = yield
    if report.failed and any(error in report.longreprtext for error in ("ImportError", "ModuleNotFoundError")):
        files = collector.path.rglob("test_*.py") if collector.path.is_dir() else [collector.path]
        count = sum(file.read_text().count("def test_") for file in files)
        reason = LISTS["unimportable"].get(
            collector.nodeid.removeprefix("tests/"), report.longreprtext.splitlines()[-1]
        )
        report.outcome = "skipped"
        report.longrepr = (str(collector.path), 1, f"no longer imports ({count} tests): {reason}")
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(call):
    # Before Python 3.11.8, pytest crashes if a finalizer logs a traceback while pytest parses a failed test's source.
    if call.excinfo is not None:
        gc.collect()


def pytest_collection_modifyitems(items):
    for item in items:
        name = item.nodeid.removeprefix("tests/")
        if reason := LISTS["changed"].get(name) or LISTS["changed"].get(name.partition("[")[0]):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
