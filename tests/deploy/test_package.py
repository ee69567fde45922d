"""Checks the distributions that are built for a package index."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest
import yaml
from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder

from tests.support.postgres_session import ROOM, SCRATCH_ROOM
from tests.support.programs import require_program

ROOT = Path(__file__).parents[2]
HOME = "https://github.com/example/relet"
TARGET = re.compile(r'(?:\]\(|src="|srcset=")([^)"#]+)')


@pytest.mark.system
@pytest.mark.parametrize(
    "remote", ["https://me:hunter2@github.com/example/relet.git", "git@github.com:example/relet", "/srv/relet"]
)
def test_package_description_for_pypi_has_no_broken_links(
    remote: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_program("git")
    monkeypatch.delenv("PROJECT_URL", raising=False)
    for name in ("pyproject.toml", "hatch_build.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "src").symlink_to(ROOT / "src")
    for words in (["init", "-q"], ["remote", "add", "origin", remote]):
        subprocess.run(["git", *words], cwd=tmp_path, check=True)
    metadata = WheelBuilder(str(tmp_path)).metadata.core
    targets = TARGET.findall(metadata.readme)
    assert all(target.startswith("http") for target in targets)
    files = [target.partition("/HEAD/")[2] for target in targets if target.startswith(HOME)]
    assert all((ROOT / file).exists() for file in files)
    assert (bool(files), metadata.urls.get("Source")) == ((True, HOME) if "github" in remote else (False, None))


@pytest.mark.system
def test_workflows_pass_actionlint() -> None:
    workflows = sorted((ROOT / ".github/workflows").glob("*.yml"))
    assert workflows
    subprocess.run([require_program("actionlint"), *workflows], cwd=ROOT, check=True)


@pytest.mark.slow
def test_wheel_built_from_the_sdist_contains_every_source_file_and_the_project_url(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROJECT_URL", HOME)
    (sdist,) = SdistBuilder(str(ROOT)).build(directory=str(tmp_path))
    monkeypatch.delenv("PROJECT_URL")
    subprocess.run(["tar", "-xzf", sdist], cwd=tmp_path, check=True)
    (wheel,) = WheelBuilder(sdist.removesuffix(".tar.gz")).build(directory=str(tmp_path), versions=["standard"])
    sources = [path for path in (ROOT / "src/relet").rglob("*.*") if "__pycache__" not in path.parts]
    with zipfile.ZipFile(wheel) as built:
        assert {str(path.relative_to(ROOT / "src")) for path in sources} <= set(built.namelist())
        metadata = built.read(next(name for name in built.namelist() if name.endswith("/METADATA"))).decode()
    assert f"Project-URL: Source, {HOME}" in metadata
    assert "pip install 'relet[" in metadata
    assert "not on PyPI" not in metadata


@pytest.mark.slow
def test_sdist_has_the_scripts_of_the_makefile_but_not_the_programs_that_they_install() -> None:
    builder = SdistBuilder(str(ROOT))
    files = {Path(file.path) for file in builder.recurse_included_files() if file.relative_path.startswith(".ci/")}
    assert files == {path for path in (ROOT / ".ci").iterdir() if path.is_file()}
    assert not builder.config.include_path(".ci/programs/bin/etcd")


def test_workflow_gives_the_tests_a_file_system_in_memory_that_they_accept() -> None:
    mount = re.search(r"--tmpfs /dev/shm:exec,size=(\d+)g", (ROOT / ".github/workflows/ci.yml").read_text("utf-8"))
    assert mount
    assert int(mount[1]) * 2**30 > ROOM + SCRATCH_ROOM


@pytest.mark.system
def test_weekly_workflow_installs_without_the_pins(tmp_path: Path) -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/newest-libraries.yml").read_text("utf-8"))
    _make, *weekly = workflow["jobs"]["test"]["steps"][-1]["run"].split()

    def commands_of(*words: str) -> str:
        command = [require_program("make"), "--dry-run", *words, f"VENV={tmp_path}/venv"]
        return subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)

    assert commands_of("test").count("-c constraints.txt -e") == 2
    assert commands_of(*weekly) == commands_of("test").replace("-c constraints.txt -e", " -e")
