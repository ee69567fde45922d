"""Test detecting dead workers on this host through file locks, which the kernel releases when a process dies."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from relet.errors import SettingsError
from relet.runtime.platform.locks import default_directory
from relet.store.port.rows import SessionRow
from relet.work.system.host import host_name
from relet.work.system.liveness_locks import LivenessLocks
from tests.support.programs import require_program
from tests.support.waiting import until

SESSION = b"s" * 16


def row(locks: LivenessLocks, session: bytes = SESSION, **more: object) -> SessionRow:
    facts = dict.fromkeys(SessionRow._fields, 0) | {
        "id": session,
        "host_boot": locks.boot,
        "lock_place": locks.directory_id,
    }
    return SessionRow(**(facts | {"ended_at": None} | more))  # type: ignore[arg-type]


def holder(folder: Path, session: bytes = SESSION) -> subprocess.Popen[bytes]:
    """Start a process that holds the lock of a session until it is killed."""
    code = (
        f"import time; from relet.work.system.liveness_locks import LivenessLocks; "
        f"locks = LivenessLocks({str(folder)!r}, 'boot'); "
        f"locks.hold(bytes.fromhex({session.hex()!r})); print('held', flush=True); time.sleep(60)"
    )
    process = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE)
    assert process.stdout is not None
    process.stdout.readline()
    process.stdout.close()
    return process


def test_lock_file_of_a_killed_worker_is_released(tmp_path: Path) -> None:
    locks = LivenessLocks(str(tmp_path), "boot")
    process = holder(tmp_path)
    assert locks.free() == []
    assert locks.dead([row(locks)]) == []
    process.kill()
    process.wait()
    assert locks.free() == [SESSION]
    assert locks.dead([row(locks)]) == [row(locks)]
    locks.forget(SESSION)
    assert locks.free() == []


def test_worker_without_a_lock_file_is_not_declared_dead(tmp_path: Path) -> None:
    locks = LivenessLocks(str(tmp_path), "boot")
    assert locks.dead([row(locks)]) == []


@pytest.mark.slow
@pytest.mark.parametrize("other", [{"host_boot": "another"}, {"lock_place": "0:1"}, {"ended_at": 5}])
def test_worker_that_already_shut_down_or_runs_on_another_host_is_not_declared_dead(
    tmp_path: Path, other: dict[str, object]
) -> None:
    locks = LivenessLocks(str(tmp_path), "boot")
    process = holder(tmp_path)
    process.kill()
    process.wait()
    assert locks.dead([row(locks, **other)]) == []


def test_worker_never_declares_itself_dead(tmp_path: Path) -> None:
    locks = LivenessLocks(str(tmp_path), "boot")
    locks.hold(SESSION)
    assert locks.free() == []
    assert locks.dead([row(locks)]) == []
    locks.close()
    assert list(tmp_path.iterdir()) == []


def test_worker_lock_file_is_not_inherited_by_a_subprocess(tmp_path: Path) -> None:
    locks, others = LivenessLocks(str(tmp_path), "boot"), LivenessLocks(str(tmp_path), "boot")
    locks.hold(SESSION)
    sleeper = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(60)"], close_fds=False)
    os.close(locks._held.pop(SESSION))  # Close the descriptor, as the kernel does when the process dies.
    until(lambda: others.free() == [SESSION])
    sleeper.kill()
    sleeper.wait()


def test_worker_lock_file_is_not_kept_locked_by_a_forked_child(tmp_path: Path) -> None:
    locks, others = LivenessLocks(str(tmp_path), "boot"), LivenessLocks(str(tmp_path), "boot")
    locks.hold(SESSION)
    reading, writing = os.pipe()
    copy = os.fork()
    if copy == 0:
        os.close(writing)
        os.read(reading, 1)
        os._exit(0)
    os.close(locks._held.pop(SESSION))  # Close the descriptor, as the kernel does when the process dies.
    until(lambda: others.free() == [SESSION])
    os.close(writing)
    os.waitpid(copy, 0)
    os.close(reading)


def test_lock_directory_owned_by_another_user_is_rejected(tmp_path: Path) -> None:
    if os.getuid() != 0:
        pytest.skip("only root can give a directory away")
    os.chown(tmp_path, 12345, 12345)
    with pytest.raises(SettingsError, match="not a directory that the current user owns"):
        LivenessLocks(str(tmp_path), "boot")


def test_lock_directory_that_is_a_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "locks").write_text("")
    with pytest.raises(SettingsError, match="RELET_LOCK_DIR"):
        LivenessLocks(str(tmp_path / "locks"), "boot")


def test_default_lock_directory_ignores_environment_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """A login session has its own TMPDIR and XDG_RUNTIME_DIR, while cron and system services have neither."""
    plain = default_directory()
    for name in ("TMPDIR", "TEMP", "TMP", "XDG_RUNTIME_DIR"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", None)  # Clear the cached directory.
    monkeypatch.setattr(Path, "is_dir", lambda _path: True)  # Pretend that /run/user/… exists.
    assert default_directory() == plain
    assert str(os.getuid()) in plain.name


def test_restarted_container_recognizes_its_lock_directory_under_another_device_number(tmp_path):
    locks = LivenessLocks(str(tmp_path), "boot")
    inode = tmp_path.stat().st_ino
    former = row(locks, lock_place=f"-1:{inode}", host=host_name())
    assert locks.dead([former]) == []
    process = holder(tmp_path)
    assert locks.dead([former]) == []
    process.kill()
    process.wait()
    others = [former._replace(host="another"), former._replace(lock_place=f"-1:{inode + 1}")]
    assert locks.dead([former, *others]) == [former]


@pytest.mark.parametrize(
    ("is_pod", "mount", "is_writable", "parent"),
    [
        (True, "/", True, "/dev/shm"),
        (True, "/tmp", True, "/tmp"),
        (True, "/", False, "/tmp"),
        (False, "/", True, "/tmp"),
    ],
)
def test_only_a_pod_without_a_volume_at_tmp_uses_shared_memory(monkeypatch, is_pod, mount, is_writable, parent):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    if is_pod:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setattr("relet.runtime.platform.locks.mounts", lambda: [(mount, "ext4")])
    monkeypatch.setattr(os, "access", lambda *_: is_writable)
    assert default_directory().parent == Path(parent)


@pytest.mark.system
@pytest.mark.smoke
def test_systemd_tmpfiles_keeps_the_lock_file_of_a_live_worker(tmp_path):
    folder = tmp_path / "tmp" / "locks"
    locks = LivenessLocks(str(folder), "boot")
    locks.hold(SESSION)
    (folder / "ordinary").touch()
    for path in (*folder.iterdir(), folder):
        os.utime(path, (0, 0))
    rules = tmp_path / "rules.conf"
    rules.write_text(f"e {folder.parent} - - - amAM:10d\n")
    subprocess.run([require_program("systemd-tmpfiles"), "--clean", rules], check=True)
    assert [file.name for file in folder.iterdir()] == [f"{SESSION.hex()}.lock"]
    locks.close()


@pytest.mark.parametrize("is_created_again", [False, True])
def test_deleted_lock_directory_causes_one_warning_and_no_error(tmp_path, is_created_again):
    events = []
    folder = tmp_path / "locks"
    locks = LivenessLocks(str(folder), "boot", lambda event, **fields: events.append((event, fields)))
    locks.hold(SESSION)
    assert (locks.free(), events) == ([], [])
    shutil.rmtree(folder)
    if is_created_again:
        folder.mkdir()
    assert [locks.free(), locks.free()] == [[], []]
    assert events == [("worker.lock_file_deleted", {"directory": str(folder)})]
    locks.close()
