"""Relet works on macOS, as far as `tests/support/macos` imitates it."""

import shutil
import stat
import subprocess
from pathlib import Path

import pytest

from relet.runtime.platform.host import boot_id
from tests.support.macos import Mac
from tests.support.macos.project import MacProject
from tests.support.waiting import until


def test_system_has_a_boot_id() -> None:
    """On a real Mac, this is the test of the system call."""
    assert boot_id()
    assert boot_id() == boot_id()


def test_worker_keeps_its_job_after_a_sleep(mac_project: MacProject) -> None:
    mac_project.busy_worker("first")
    mac_project.mac.sleep(3600)
    assert mac_project.live_workers() == {"first"}

    mac_project.worker("second")
    assert mac_project.live_workers() == {"first", "second"}
    assert mac_project.starts() == 1


@pytest.mark.slow
def test_worker_that_is_killed_after_a_sleep_is_replaced_before_its_lease_expires(mac_project: MacProject) -> None:
    first = mac_project.busy_worker("first")
    mac_project.mac.sleep(3600)
    first.kill()
    first.wait()

    mac_project.worker("second")
    until(lambda: mac_project.starts() == 2)


@pytest.mark.slow
@pytest.mark.parametrize("has_sysctl", [True, False])
def test_reboot_ends_all_leases(mac_project: MacProject, has_sysctl: bool) -> None:
    if not has_sysctl:
        mac_project.mac.refuse_sysctl()
    first = mac_project.busy_worker("first")
    first.kill()
    first.wait()
    shutil.rmtree(mac_project.folder / "locks")
    assert mac_project.live_workers() == {"first"}

    mac_project.mac.reboot()
    assert mac_project.live_workers() == set()
    mac_project.worker("second")
    until(lambda: mac_project.starts() == 2)


@pytest.mark.slow
def test_task_with_a_memory_limit_runs_and_the_worker_warns_once(mac_project: MacProject) -> None:
    mac_project.worker("first")
    for _ in range(2):
        assert mac_project.relet("enqueue", "increment", "n=41", "--wait").strip() == "42"
    assert mac_project.log("first").count("memory= is not enforced on macOS, so tasks.increment") == 1


LISTEN_AND_CONNECT = """
import os, pathlib, sys
from relet.supervise.state_dir import StateDirectory

def print_short_path(event, args):
    if event in ("socket.bind", "socket.connect"):
        temporary = pathlib.Path(args[1]).parents[1]
        print(temporary, oct(temporary.stat().st_mode & 0o777))

sys.addaudithook(print_short_path)
os.umask(0)
state = StateDirectory(pathlib.Path(sys.argv[1]))
state.acquire()
with state.listen():
    assert state.answers()
"""


def test_supervisor_in_a_deep_folder_has_a_private_socket_and_leaves_no_link_behind(mac: Mac, tmp_path: Path) -> None:
    folder = tmp_path / ("deep" * 30)
    lines = subprocess.check_output([mac.python, "-c", LISTEN_AND_CONNECT, folder], text=True).splitlines()

    assert stat.S_IMODE((folder / "control").stat().st_mode) == 0o600
    assert len(lines) == 2
    for temporary, mode in map(str.split, lines):
        assert mode == "0o700"
        assert not Path(temporary).exists()
