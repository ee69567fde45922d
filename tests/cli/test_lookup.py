"""Commands find the App to use, and report which rule selected it."""

from __future__ import annotations

from pathlib import Path

import pytest

from relet.cli.exits import CommandError
from relet.cli.lookup import FoundApp, find_app
from relet.settings import Settings
from tests.cli.conftest import Cli
from tests.support.sqlite import put_database

APP = "from relet import App\napp = App('sqlite:///:memory:')\n"


pytestmark = pytest.mark.usefixtures("fresh_modules")


def find(**given: object) -> FoundApp:
    return find_app(Settings.load(given, env={}))


def refused(**given: object) -> str:
    with pytest.raises(CommandError) as caught:
        find(**given)
    return "\n".join(caught.value.lines)


def test_single_app_in_directory_is_found_automatically(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(APP)
    found = find()
    assert (found.import_path, found.rule) == ("tasks:app", "the only App here")


def test_an_app_in_a_package_is_found(tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "__init__.py").write_text("")
    (tmp_path / "shop" / "tasks.py").write_text(APP)
    assert find().import_path == "shop.tasks:app"


def test_app_that_is_also_imported_by_a_second_module_counts_as_one_app(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "tasks.py").write_text("from app import app  # of relet\n")
    assert find().import_path == "app:app"


def test_search_for_the_app_does_not_import_an_unrelated_main_py(tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text("raise SystemExit('ran')\n")
    (tmp_path / "tasks.py").write_text(APP)
    assert find().import_path == "tasks:app"


def test_app_named_by_a_flag_or_setting_is_preferred_to_the_one_found_automatically(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(APP)
    (tmp_path / "other.py").write_text(APP.replace("app =", "jobs ="))
    assert find(app="other").import_path == "other:jobs"
    assert find(app="other.py").import_path == "other:jobs"
    found = find(app="other:jobs")
    assert (found.import_path, found.rule) == ("other:jobs", "flag --app")
    (tmp_path / "pyproject.toml").write_text('[tool.relet]\napp = "other"')
    assert find().rule == str(tmp_path / "pyproject.toml")


@pytest.mark.parametrize(
    ("app", "words"),
    [
        ("othr", ["no module 'othr'", "-A package.module:app"]),
        ("tasks:ap", ["does not exist", "Did you mean tasks:app?"]),
        ("tasks:number", ["is a int, not an App"]),
        ("empty", ["contains no App"]),
        ("two", ["2 Apps", "-A two:"]),
        ("broken", ["cannot be imported", "SyntaxError", "broken.py:1"]),
        ("lacking", ["cannot be imported", "no_such_module", "lacking.py:1"]),
        ("ends", ["cannot be imported", "SystemExit"]),
        ("wrong", ["cannot be imported", "Routine 'a'", "wrong.py:4"]),
    ],
)
def test_app_loading_error_gives_cause_and_location(tmp_path: Path, app: str, words: list[str]) -> None:
    (tmp_path / "tasks.py").write_text(APP + "number = 1\n")
    (tmp_path / "empty.py").write_text("")
    (tmp_path / "two.py").write_text(APP + "second = App()\n")
    (tmp_path / "broken.py").write_text("def f(:\n")
    (tmp_path / "lacking.py").write_text("import no_such_module\n")
    (tmp_path / "ends.py").write_text("raise SystemExit(3)\n")
    (tmp_path / "wrong.py").write_text(APP + "\n@app.routine(every='1m', overlap='x')\ndef a(): ...\n")
    text = refused(app=app)
    for word in words:
        assert word in text


def test_user_must_choose_an_app_when_the_directory_contains_several(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "tasks.py").write_text(APP)
    assert "app:app, tasks:app" in refused()
    assert find_app(Settings.load(env={}), required=False) is None


def test_error_suggests_running_relet_init_when_no_app_is_found() -> None:
    assert "relet init" in refused()


def test_conflicting_store_urls_in_code_and_settings_are_rejected(tmp_path: Path) -> None:
    """Otherwise a worker would run jobs from one store while `relet status` showed the other."""
    (tmp_path / "tasks.py").write_text(APP.replace(":memory:", "jobs.db"))
    (tmp_path / "relet.toml").write_text('url = "sqlite:///relet.db"\n')
    said = refused()
    assert "two stores are named: sqlite:///jobs.db in the code of tasks:app" in said
    assert "sqlite:///relet.db by" in said
    assert find(url="sqlite:///relet.db").import_path == "tasks:app", "a flag is stronger than the code"
    (tmp_path / "relet.toml").write_text(f'url = "sqlite:///{tmp_path}/jobs.db"\n')
    assert find().import_path == "tasks:app", "they are the same file"


def test_status_uses_store_url_from_app(cli: Cli, tmp_path: Path) -> None:
    """The App's URL wins even if an unrelated database with the default file name exists."""
    (tmp_path / "tasks.py").write_text(APP.replace(":memory:", "jobs.db"))
    put_database(tmp_path / "jobs.db")
    put_database(tmp_path / "relet.db")
    assert cli("status", "--json").json["url"] == "sqlite:///jobs.db"
