"""`relet init` writes a working starter project and never overwrites a file."""

from __future__ import annotations

from pathlib import Path

from tests.cli.conftest import Cli


def test_init_writes_task_module_and_settings(cli: Cli, tmp_path: Path) -> None:
    ran = cli("init", "shop", "--json")
    assert ran.json == {"written": ["shop/tasks.py", "shop/relet.toml"], "kept": []}
    assert "import" in (tmp_path / "shop" / "tasks.py").read_text()


def test_init_does_not_overwrite_existing_files(cli: Cli, tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text("mine = 1\n")
    assert cli("init", "--json").json == {"written": ["relet.toml"], "kept": ["tasks.py"]}
    assert (tmp_path / "tasks.py").read_text() == "mine = 1\n"
    settings = (tmp_path / "relet.toml").read_text()
    assert "# app =" in settings
    assert "# url =" in settings, "the App of that file may name its own store"
    assert cli("init", "--json").json["written"] == []


def test_init_fails_for_unwritable_folder(cli: Cli, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    assert cli("init", "file").status == 4
