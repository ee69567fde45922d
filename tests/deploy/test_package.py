"""Checks the distributions that are built for a package index."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
import yaml
from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder

from tests.docs.pages import blocks_of
from tests.support.postgres_session import ROOM, SCRATCH_ROOM
from tests.support.programs import require_program

ROOT = Path(__file__).parents[2]
HOME = "https://github.com/example/relet"
GUIDE = ROOT / "docs/i-want-to.md"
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
        guide = built.read("relet/GUIDE.md").decode()
    assert TARGET.findall(guide) == [
        f"{HOME}/blob/HEAD/docs/{path}" for path in TARGET.findall(GUIDE.read_text("utf-8"))
    ]
    assert f"Project-URL: Source, {HOME}" in metadata
    assert "pip install 'relet[" in metadata
    assert "not on PyPI" not in metadata


@pytest.mark.slow
def test_command_on_the_guide_finds_its_copy_in_a_wheel_built_from_the_files_of_the_docker_image(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("PROJECT_URL", raising=False)
    context, installed = tmp_path / "context", tmp_path / "installed"
    dockerfile = (ROOT / "deploy/docker/Dockerfile").read_text("utf-8")
    names = " ".join(re.findall(r"(?m)^COPY (?!--from)(.+) \S+$", dockerfile)).split()
    assert {f"!{name}" for name in names} <= set((ROOT / "deploy/docker/Dockerfile.dockerignore").read_text().split())
    for name in names:
        (context / name).parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if (ROOT / name).is_dir() else shutil.copy)(ROOT / name, context / name)
    (wheel,) = WheelBuilder(str(context)).build(directory=str(tmp_path), versions=["standard"])
    shutil.unpack_archive(wheel, installed, "zip")

    command, *examples = [block.text for block in blocks_of(GUIDE) if not block.hidden]
    arguments = shlex.split(command.removeprefix("$ python "))
    environment = {**os.environ, "PYTHONPATH": str(installed)}
    path = Path(subprocess.check_output([sys.executable, *arguments], cwd=tmp_path, env=environment, text=True).strip())

    assert path.parent == installed / "relet"
    assert [block.text for block in blocks_of(path)] == [command, *examples]
    guide = path.read_text("utf-8")
    assert "<!--" not in guide
    assert TARGET.findall(guide) == []
    assert "task (`docs/how-to/tasks.md`)" in guide


@pytest.mark.slow
def test_editable_install_gets_no_guide_that_would_make_a_second_package_folder(tmp_path: Path) -> None:
    (hook,) = WheelBuilder(str(ROOT)).get_build_hooks(str(tmp_path)).values()
    build_data = {"force_include": {}}
    hook.initialize("editable", build_data)
    hook.finalize("editable", build_data, "")
    assert build_data == {"force_include": {}}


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
