"""The unit that `relet up systemd` prints in an ordinary folder, and behind a link."""

import shlex
import sys
from pathlib import Path

import pytest

from tests.contrib.programs import Folder
from tests.support.releases import Site

UP = f"{sys.executable} -m relet up"


@pytest.fixture
def site(cli, tmp_path, monkeypatch):  # `cli` changes the directory, so it must come first
    (tmp_path / "shop").mkdir()
    site = Site(tmp_path / "shop")
    site.upload(1, {"relet.toml": f'url = "sqlite:///{site.shared}/jobs.db"'})
    site.switch(1)
    monkeypatch.chdir(site.current)
    monkeypatch.setenv("PWD", str(site.current))
    return site


def test_reload_waits_without_a_time_limit(cli, tmp_path):
    lines = cli("up", "systemd", "--folder", "state").out.splitlines()
    assert f"ExecReload={UP} reload --folder {tmp_path}/state" in lines
    assert "TimeoutStartSec=infinity" in lines
    assert not [line for line in lines if "PWD" in line]


def test_unit_names_the_link_and_can_write_to_later_releases(cli, site):
    printed = cli("up", "systemd", "--user", "jobs")
    assert {
        f"ExecStart={UP} --folder %t/%N/up",
        f"ExecReload={UP} reload --folder %t/%N/up",
        f"WorkingDirectory={site.current}",
        f"Environment=PWD={site.current}",
        f"EnvironmentFile=-{site.current}/relet.env",
        f"ReadWritePaths={site.folder}/releases {site.shared}",
    } <= set(printed.out.splitlines())
    assert "releases/1" not in printed.out
    assert "/shop.service" in printed.err
    assert "--folder /run/shop/up" in printed.err


def test_folder_outside_the_releases_is_kept(cli, site):
    assert f"ExecReload={UP} reload --folder {site.shared}\n" in cli("up", "systemd", "--folder", str(site.shared)).out


def test_store_and_python_inside_a_release_get_advice(cli, site, monkeypatch):
    Path("relet.toml").write_text("")
    Path("relet.db").touch()
    monkeypatch.setattr(sys, "prefix", f"{site.release(1)}/.venv")
    monkeypatch.setattr(sys, "executable", f"{site.release(1)}/.venv/bin/python")
    Path(".venv/bin").mkdir(parents=True)
    Path(".venv/bin/relet").touch()
    printed = cli("up", "systemd")
    assert f"ExecStart={site.current}/.venv/bin/relet up " in printed.out
    assert "Move it out of the releases" in printed.err
    assert "systemctl restart" in printed.err


@pytest.mark.parametrize("name", ["srv/app", "shop"], ids=["to another disk", "shortcut"])
def test_link_that_never_changes_neither_moves_the_state_nor_widens_the_sandbox(cli, tmp_path, monkeypatch, name):
    project, link = tmp_path / "disk" / "shop", tmp_path / name
    project.mkdir(parents=True)
    link.parent.mkdir(exist_ok=True)
    link.symlink_to(project)
    monkeypatch.chdir(link)
    monkeypatch.setenv("PWD", str(link))
    printed = cli("up", "systemd", "--user", "jobs")
    assert {f"ExecStart={UP}", f"WorkingDirectory={link}", f"ReadWritePaths={link}"} <= set(printed.out.splitlines())
    assert "/shop.service" in printed.err


DJANGO_PROJECT = {
    "manage.py": """
import os, sys
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "development")
sys.path.append(os.path.abspath("apps"))
from django.core.management import execute_from_command_line
execute_from_command_line(sys.argv)
""",
    "development.py": "",
    "production.py": """
INSTALLED_APPS = ["relet.contrib.django", "billing"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "../../shared/site.db"}}
""",
    "apps/billing/__init__.py": "",
    "apps/billing/tasks.py": """
from django.conf import settings
from relet.contrib.django import app

@app.task
def report() -> None:
    print("ran", __file__, "with", settings.SETTINGS_MODULE)
""",
}


@pytest.mark.slow
def test_unit_of_manage_py_finds_the_same_settings_and_apps_in_a_later_release(tmp_path):
    site = Site(tmp_path)
    for number in (1, 2):
        (site.release(number) / "apps/billing").mkdir(parents=True)
        for name, text in DJANGO_PROJECT.items():
            (site.release(number) / name).write_text(text)
    site.switch(1)
    shell = Folder(site.current, PWD=str(site.current))
    shell.python("manage.py", "migrate", "--settings", "production")
    shell.python("manage.py", "relet", "enqueue", "billing.tasks.report", "--settings", "production")
    unit = shell.python("manage.py", "relet", "up", "systemd", "--user=jobs", "--settings=production").splitlines()
    writable = [path for line in unit if line.startswith("ReadWritePaths=") for path in line.partition("=")[2].split()]
    assert str(site.current.parent / "shared") in writable
    assignments = [shlex.split(line.partition("=")[2])[0] for line in unit if line.startswith("Environment=")]
    service = Folder(site.current, **dict(assignment.split("=", 1) for assignment in assignments))

    site.switch(2)

    expected = f"ran {site.release(2)}/apps/billing/tasks.py with production"
    assert expected in service.python("-m", "relet", "worker", "--burst")
