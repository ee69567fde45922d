"""A reload follows the link `current` to a new release, unless that would change the store or the Python."""

import os
import shutil
import signal
import sys
import sysconfig
import venv
from contextlib import closing
from pathlib import Path

import pytest

from relet import App
from relet.errors import SettingsError
from relet.store.cluster.members import plan
from relet.supervise.config import programs
from relet.supervise.release_follower import ReleaseFollower
from relet.supervise.release_link import ReleaseLink
from relet.work.system.announcement import STORES_VARIABLE, announce_store
from tests.support.releases import Site
from tests.support.waiting import until

WORKER = "[up.main]\n"
RELATIVE = f'url = "sqlite:///jobs.db"\n{WORKER}'
TASKS = "from relet import App\napp = App({url!r})\n@app.task\ndef release() -> int:\n    return {number}\n"


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@pytest.fixture
def enter(site, monkeypatch):
    """Return a function that uploads two releases with the same files, and enters the first through the link."""

    def enter(files):
        for number in (1, 2):
            site.upload(number, files)
        site.switch(1)
        monkeypatch.delenv("RELET_URL", raising=False)
        monkeypatch.setenv(STORES_VARIABLE, "")
        monkeypatch.chdir(site.current)
        monkeypatch.setenv("PWD", str(site.current))

    return enter


def read():
    return programs(Path.cwd())


def new_follower() -> ReleaseFollower:
    link = ReleaseLink.find()
    assert link is not None
    follower = ReleaseFollower(link, read(), link.path.parent / "stores")
    follower.begin()
    return follower


def deploy(site: Site, follower: ReleaseFollower, number: int = 2) -> tuple[str, str]:
    """Return the name of the release that the supervisor is in after a reload, and its warning."""
    site.switch(number)
    _, warning = follower.follow(read)
    return Path.cwd().name, warning


def test_programs_of_the_new_release_start_there(site, enter):
    enter({"relet.toml": '[up.shop]\ncommand = "sleep 1"\n'})
    follower = new_follower()
    site.switch(2)
    (shop,), warning = follower.follow(read)
    assert (Path.cwd(), shop.cwd, warning) == (site.release(2), str(site.release(2)), "")


def test_link_above_the_project_is_followed(site, enter, monkeypatch):
    enter({"relet.toml": WORKER})
    for number in (1, 2):
        (site.release(number) / "backend").mkdir()
    monkeypatch.chdir("backend")
    monkeypatch.setenv("PWD", str(site.current / "backend"))
    deploy(site, new_follower())
    assert Path.cwd() == site.release(2) / "backend"


def test_outdated_pwd_is_ignored(site, enter, monkeypatch):
    enter({})
    monkeypatch.chdir(site.shared)
    assert ReleaseLink.find() is None


@pytest.mark.parametrize(
    ("files", "store"),
    [
        ({"relet.toml": RELATIVE}, "jobs.db"),
        ({"relet.toml": WORKER}, "relet.db"),
        ({"relet.toml": '[up.c]\ncommand = "celery"\nenv_file = "e"', "e": "RELET_URL=sqlite:///c.db"}, "c.db"),
    ],
    ids=["setting", "default", "env_file"],
)
def test_old_release_is_kept_if_its_store_is_inside_it(site, enter, files, store):
    enter(files)
    follower = new_follower()
    Path(store).touch()
    release, warning = deploy(site, follower)
    assert release == "1"
    assert f"would not use the store in {site.release(1) / store}" in warning
    assert deploy(site, follower) == (release, warning)


@pytest.mark.parametrize("named_by", ["settings", "code"])
def test_store_that_is_linked_into_each_release_is_the_same_store(site, enter, named_by):
    enter({"relet.toml": RELATIVE if named_by == "settings" else WORKER})
    (site.shared / "jobs.db").touch()
    for number in (1, 2):
        (site.release(number) / "jobs.db").symlink_to(site.shared / "jobs.db")
    follower = new_follower()
    if named_by == "code":
        announce_store(Path("jobs.db"))
    assert deploy(site, follower) == ("2", "")
    shutil.rmtree(site.release(1))
    site.upload(3, {"relet.toml": Path("relet.toml").read_text()})
    release, warning = deploy(site, follower, 3)
    assert release == "2"
    assert str(site.shared / "jobs.db") in warning


@pytest.mark.parametrize(("folder", "expected"), [("data", "1"), ("../../shared", "2")])
def test_cluster_folder_must_stay_the_same(site, enter, folder, expected):
    enter({"relet.toml": WORKER})
    plan(Path("cluster.toml"), ["127.0.0.1:9000", "127.0.0.1:9010", "127.0.0.1:9020"], folder, 1).write()
    shutil.copy("cluster.toml", site.release(2))
    Path(folder).mkdir(exist_ok=True)
    release, warning = deploy(site, new_follower())
    assert (release, bool(warning)) == (expected, expected == "1")


@pytest.mark.parametrize("named", ["releases/1", "current"])
def test_old_release_is_kept_if_each_has_its_own_python(site, enter, monkeypatch, named):
    enter({"relet.toml": WORKER})
    monkeypatch.setattr(sys, "prefix", str(site.folder / named / ".venv"))
    release, warning = deploy(site, new_follower())
    assert release == "1"
    assert "Restart `relet up`" in warning


def test_python_path_moves_to_the_new_release(site, enter, monkeypatch):
    enter({"relet.toml": WORKER})
    monkeypatch.setenv("PYTHONPATH", f"{site.release(1)}/apps:{site.shared}")
    deploy(site, new_follower())
    assert os.environ["PYTHONPATH"] == f"{site.release(2)}/apps:{site.shared}"


@pytest.mark.parametrize(("number", "message"), [(2, "not valid TOML"), (3, "cannot be entered")])
def test_unreadable_release_changes_nothing(site, enter, number, message):
    enter({"relet.toml": WORKER})
    (site.release(2) / "relet.toml").write_text("[up")
    with pytest.raises(SettingsError, match=message):
        deploy(site, new_follower(), number)
    assert Path.cwd() == site.release(1)


def upload_both(site: Site, url: str, config: str = WORKER) -> None:
    for number in (1, 2):
        site.upload(number, {"relet.toml": config, "tasks.py": TASKS.format(url=url, number=number)})
    site.switch(1)


def running_release(app: App) -> int:
    return app.enqueue_by_name("tasks.release", {}).result("45s")


@pytest.mark.slow
def test_sighup_loads_the_new_release_although_the_old_one_is_deleted(site):
    url = f"sqlite:///{site.shared}/jobs.db"
    upload_both(site, url)
    with site.supervising("--folder", "../../shared/up", state=site.shared / "up") as up, closing(App(url)) as app:
        assert running_release(app) == 1
        site.switch(2)
        shutil.rmtree(site.release(1))
        up.send_signal(signal.SIGHUP)
        until(lambda: running_release(app) == 2)
        assert site.relet("up", "status", "--folder", "../../shared/up").returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "config", [WORKER, WORKER + "command = \"sh -c 'relet worker; true'\""], ids=["own", "command"]
)
def test_relative_url_in_the_code_keeps_the_old_release_and_opens_no_empty_store(site, config):
    upload_both(site, "sqlite:///jobs.db", config)
    state = site.release(1) / ".relet"
    with site.supervising(state=state), closing(App(f"sqlite:///{site.release(1)}/jobs.db")) as app:
        assert running_release(app) == 1
        site.switch(2)
        lost = site.relet("up", "reload")
        assert lost.returncode == 4
        assert lost.stderr.index("--folder") < lost.stderr.lower().index("start one")
        reloaded = site.relet("up", "reload", "--folder", str(state))
        assert reloaded.returncode == 4
        assert "keeping the old release" in reloaded.stderr
        until(lambda: "WARNING  keeping the old release" in site.log)
        assert running_release(app) == 1
    assert not list(site.release(2).glob("*.db"))


@pytest.mark.slow
def test_worker_that_crashes_after_a_failed_reload_restarts_in_the_old_release(site):
    url, state = f"sqlite:///{site.shared}/jobs.db", site.shared / "up"
    upload_both(site, url)
    (site.release(2) / "tasks.py").write_text("import a_forgotten_dependency")
    with site.supervising("--folder", str(state), state=state), closing(App(url)) as app:
        assert running_release(app) == 1
        site.switch(2)
        assert site.relet("up", "reload", "--folder", str(state)).returncode == 4
        site.switch(1)
        shutil.rmtree(site.release(2))
        (worker,) = app.workers.list()
        os.kill(worker.pid, signal.SIGKILL)
        assert running_release(app) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("command", "has_pwd", "status"), [("reload", False, 4), ("restart", True, 0)])
def test_command_that_leaves_the_old_release_running_says_so(site, command, has_pwd, status):
    url, state = f"sqlite:///{site.shared}/jobs.db", site.shared / "up"
    upload_both(site, url)
    if not has_pwd:
        del site.env["PWD"]
    with site.supervising("--folder", str(state), state=state), closing(App(url)) as app:
        site.env["PWD"] = str(site.current)
        assert running_release(app) == 1
        assert "still runs" not in site.relet("up", command, "--folder", str(state)).stderr
        site.switch(2)
        done = site.relet("up", command, "--folder", str(state))
        assert (done.returncode, running_release(app)) == (status, 1)
        assert f"still runs in {site.release(1)}" in done.stderr


@pytest.mark.slow
def test_reload_succeeds_if_the_program_finds_the_new_release_by_its_own_folder(site):
    url, state = f"sqlite:///{site.shared}/jobs.db", site.shared / "up"
    upload_both(site, url, f'{WORKER}cwd = "{site.current}"\n')
    del site.env["PWD"]
    with site.supervising("--folder", str(state), state=state), closing(App(url)) as app:
        site.env["PWD"] = str(site.current)
        assert running_release(app) == 1
        site.switch(2)
        assert site.relet("up", "reload", "--folder", str(state)).returncode == 0
        assert running_release(app) == 2


@pytest.mark.slow
def test_reload_succeeds_if_the_program_finds_the_new_release_by_the_python_path(site):
    url, state = f"sqlite:///{site.shared}/jobs.db", site.shared / "up"
    upload_both(site, url)
    for release in map(site.release, (1, 2)):
        (release / "src").mkdir()
        (module,) = release.glob("*.py")
        module.rename(release / "src" / module.name)
    site.env["RELET_APP"] = "tasks"
    site.env["PYTHONPATH"] = os.pathsep.join(filter(None, [str(site.current / "src"), site.env.get("PYTHONPATH")]))
    del site.env["PWD"]
    with site.supervising("--folder", str(state), state=state), closing(App(url)) as app:
        site.env["PWD"] = str(site.current)
        assert running_release(app) == 1
        site.switch(2)
        assert site.relet("up", "reload", "--folder", str(state)).returncode == 0
        assert running_release(app) == 2


def add_environment(site: Site, number: int) -> None:
    """Give a release a virtual environment whose package `library` knows the release's number."""
    venv.create(site.release(number) / ".venv", symlinks=True)
    (packages,) = site.release(number).glob(".venv/lib/*/site-packages")
    (packages / "outer.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    (packages / "library.py").write_text(f"RELEASE = {number}\n" * number)  # Equal sizes could share bytecode.


@pytest.mark.slow
@pytest.mark.parametrize(
    "config", [WORKER, WORKER + "command = \"sh -c 'python -m relet worker; true'\""], ids=["own", "command"]
)
def test_supervisor_with_the_links_python_never_mixes_the_code_and_packages_of_two_releases(site, config):
    url, state = f"sqlite:///{site.shared}/jobs.db", site.shared / "up"
    for number in (1, 2):
        tasks = "import library\n" + TASKS.format(url=url, number=f"{number} * 10 + library.RELEASE")
        site.upload(number, {"relet.toml": config, "tasks.py": tasks})
        add_environment(site, number)
    site.switch(1)
    python = site.current / ".venv/bin/python"
    with site.supervising("--folder", str(state), state=state, python=python), closing(App(url)) as app:
        assert running_release(app) == 11
        site.switch(2)
        assert site.relet("up", "restart", "--folder", str(state)).returncode == 0
        assert running_release(app) == 11
        assert site.relet("up", "reload", "--folder", str(state)).returncode == 0
        until(lambda: running_release(app) == 22)
