"""Run the own tests of the Node and Go clients, and install both from a git repository as their READMEs describe."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.commands import command_json
from tests.support.programs import require_program

ROOT = Path(__file__).parents[3]
GO_ENV = {"CGO_ENABLED": "0", "GOPROXY": "off", "GOFLAGS": "-buildvcs=false"}


def run(program: str, *arguments: object, cwd: Path, **env: str) -> str:
    command = [require_program(program), *map(str, arguments)]
    done = subprocess.run(command, cwd=cwd, env=os.environ | env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    """A git repository with the clients as they are in this working tree."""
    folder = tmp_path / "repository"
    shutil.copytree(ROOT / "clients", folder / "clients")
    shutil.copy(ROOT / "package.json", folder)
    run("git", "init", cwd=folder)
    run("git", "add", ".", cwd=folder)
    run("git", "-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "-m", "Add the clients", cwd=folder)
    return folder


def test_npm_package_has_the_version_of_relet():
    in_npm_spelling = command_json("version")["relet"].replace(".dev", "-dev.")
    assert json.loads((ROOT / "package.json").read_text())["version"] == in_npm_spelling


@pytest.mark.system
def test_node_client_passes_its_own_tests():
    run("node", "--test", "clients/node/relet.test.mjs", cwd=ROOT)


@pytest.mark.system
def test_go_client_passes_its_own_tests():
    run("go", "test", "-timeout=120s", cwd=ROOT / "clients" / "go", **GO_ENV)


@pytest.mark.system
def test_npm_installs_the_client_with_its_types_from_git(repository: Path, tmp_path: Path):
    (tmp_path / "package.json").write_text("{}")

    run("npm", "install", "--offline", f"git+{repository.as_uri()}", cwd=tmp_path, npm_config_cache=f"{tmp_path}/npm")

    names = run("node", "-e", "import('relet').then((all) => console.log(...Object.keys(all)))", cwd=tmp_path)
    assert names.split() == ["ReletError", "enqueue", "work"]
    assert (tmp_path / "node_modules/relet/clients/node/relet.d.mts").is_file()


@pytest.mark.system
def test_example_program_in_the_go_client_readme_compiles(repository: Path, tmp_path: Path):
    readme = (repository / "clients/go/README.md").read_text()
    (tmp_path / "main.go").write_text(readme.split("```go\n")[1].split("```")[0])

    run("go", "mod", "init", "shop", cwd=tmp_path, **GO_ENV)
    run("go", "mod", "edit", "-replace", f"relet={repository}/clients/go", cwd=tmp_path, **GO_ENV)
    run("go", "mod", "tidy", cwd=tmp_path, **GO_ENV)
    run("go", "build", cwd=tmp_path, **GO_ENV)

    assert (tmp_path / "shop").is_file()
