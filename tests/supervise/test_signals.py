"""How `relet up` handles signals, notifies systemd, and copes with closed pipes and orphaned processes."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from relet.supervise import orphans, strays
from relet.supervise.control import Reload
from tests.support.up import Up, alive, python
from tests.support.waiting import WAIT_SECONDS, until

READY = "open('ready', 'w').close(); time.sleep(600)"
"""Shows that the signal handler is installed. The supervisor calls a program online after a second in any case."""
IGNORES_SIGTERM = f"import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); {READY}"
SLEEPS = "import time; time.sleep(600)"
SLOW = f"import signal, sys, time; signal.signal(15, lambda *_: (time.sleep(1), sys.exit(0))); {READY}"
CHATTY = "import time\nwhile True:\n  print('x' * 1000, flush=True); open('beat', 'w').write(str(time.time())); time.sleep(0.001)"
IDLE = "from relet import App\napp = App()\n"
HANGS = "import time\nfrom relet import App\ntime.sleep(600)\napp = App()\n"
STARTS = """
import os, subprocess, time
sleepers = [subprocess.Popen(["sleep", "600"], start_new_session=apart).pid for apart in (False, True)]
open("part", "w").write(f"{os.getpid()} {sleepers[0]} {sleepers[1]}")
os.rename("part", "pids")
time.sleep(600)
"""
ORPHANS = """
import os, time
if os.fork() == 0:
    if orphan := os.fork():
        with open("part", "w") as file:
            file.write(str(orphan))
    else:
        time.sleep(0.2)
    os._exit(0)
os.wait()
os.rename("part", "orphan")
time.sleep(600)
"""
UP_WITH_ENDLESS_FAST_STOP = """
from relet.supervise import slot
slot.FAST_STOP_US *= 1000
from relet.cli import main
raise SystemExit(main(["up"]))
"""


def started(folder: Path, code: str, **section: object) -> Up:
    """Start a supervisor with one program, and wait until the program is online."""
    up = Up(folder, {"one": {"command": python(code), **section}})
    up.until("one", "online")
    if READY in code:
        until((folder / "ready").exists)
    return up


def send_separate_stop_signals(up: Up, number: int, count: int) -> None:
    """Send each signal long enough after the previous one was handled that the supervisor counts both."""
    up.signal(number)
    for sent in range(1, count):
        until(lambda sent=sent: up.said.count("up.ending") == sent)
        time.sleep(1)  # Closer signals may count as one, and the event is logged at most once a second.
        up.signal(number)


@pytest.mark.slow
def test_first_stop_signal_shuts_down_gracefully(tmp_path: Path) -> None:
    with started(tmp_path, SLOW) as up:
        # A terminal and a wrapper program may each send a signal. Freeze the supervisor so that both arrive together.
        up.signal(signal.SIGSTOP)
        until(lambda: psutil.Process(up.popen.pid).status() == psutil.STATUS_STOPPED)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCONT):
            up.signal(number)
        assert up.popen.wait(WAIT_SECONDS) == 0
        assert "exit status 0" in str(up.events("one"))


@pytest.mark.slow
def test_second_stop_signal_forces_fast_shutdown_with_status_75(tmp_path: Path) -> None:
    with started(tmp_path, IGNORES_SIGTERM, kill_timeout="10m") as up:
        send_separate_stop_signals(up, signal.SIGTERM, 2)
        assert up.popen.wait(WAIT_SECONDS) == 75


@pytest.mark.slow
def test_third_stop_signal_exits_immediately(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The timeouts of the first two signals are so long that only the third can end the program."""
    monkeypatch.setattr(
        Up, "starter", lambda _up, _command, **how: subprocess.Popen(python(UP_WITH_ENDLESS_FAST_STOP), **how)
    )
    with started(tmp_path, IGNORES_SIGTERM, kill_timeout="10m") as up:
        send_separate_stop_signals(up, signal.SIGINT, 3)
        assert up.popen.wait(WAIT_SECONDS) == 75


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "section", "status"),
    [
        ("raise SystemExit(0)", {"stop_exit_codes": [0]}, 0),
        ("raise SystemExit(1)", {"max_restarts": 1, "error_cooldown": "0s"}, 1),
        ("raise SystemExit(78)", {}, 78),
    ],
)
def test_supervisor_exits_when_no_program_is_left_to_run(
    tmp_path: Path, code: str, section: dict[str, object], status: int
) -> None:
    with Up(tmp_path, {"one": {"command": python(code), **section}}) as up:
        assert up.popen.wait(20) == status


def test_shutdown_does_not_wait_for_worker_still_starting(tmp_path: Path) -> None:
    with Up(tmp_path, {"one": {"listen_timeout": "10m", "kill_timeout": "10m"}}, tasks=HANGS) as up:
        up.until("one", "launching")
        up.signal(signal.SIGTERM)
        assert up.popen.wait(WAIT_SECONDS) == 0


@pytest.mark.slow
def test_sigquit_forces_fast_shutdown(tmp_path: Path) -> None:
    with started(tmp_path, SLEEPS) as up:
        up.signal(signal.SIGQUIT)
        assert up.popen.wait(WAIT_SECONDS) == 131


@pytest.mark.slow
def test_sighup_reloads_the_programs_when_the_supervisor_has_no_terminal(tmp_path: Path) -> None:
    with started(tmp_path, SLEEPS) as up:
        pid = up.slots()["one"].pid
        up.signal(signal.SIGHUP)
        until(lambda: up.slots()["one"].pid not in (None, pid))
        up.until("one", "online")


@pytest.mark.slow
def test_sigtstp_pauses_workers_and_sigcont_resumes_except_during_shutdown(tmp_path: Path) -> None:
    """systemd sends SIGCONT after each SIGTERM."""
    with Up(tmp_path, {"one": {}, "shop": {"command": python(SLOW)}}, tasks=IDLE) as up:
        up.until("one", "online")
        for _ in range(2):
            up.signal(signal.SIGTSTP)
            up.until("one", "stopped")
        up.until("shop", "online")
        up.signal(signal.SIGCONT)
        up.until("one", "online")
        up.signal(signal.SIGTSTP)
        for number in (signal.SIGTERM, signal.SIGCONT, signal.SIGTTIN):
            up.signal(number)
            time.sleep(0.1)
        assert up.popen.wait(20) == 0


@pytest.mark.slow
def test_supervisor_keeps_running_when_its_state_directory_is_replaced_by_a_file(tmp_path: Path) -> None:
    with started(tmp_path, SLEEPS) as up:
        up.place.folder.rename(tmp_path / "away")
        up.place.folder.write_text("")
        for number in range(1, 4):  # each signal makes the supervisor check its directory once
            up.signal(signal.SIGUSR2)
            until(lambda number=number: up.said.count("slot.stands") == number)
        # The supervisor must not recreate its directory between these two changes.
        up.signal(signal.SIGSTOP)
        until(lambda: psutil.Process(up.popen.pid).status() == psutil.STATUS_STOPPED)
        up.place.folder.unlink()
        (up.place.folder / "control").mkdir(parents=True)
        up.signal(signal.SIGCONT)
        up.signal(signal.SIGUSR2)
        until((up.place.folder / "lock").exists)
        (up.place.folder / "control").rmdir()
        up.signal(signal.SIGUSR2)
        assert up.until("one", "online").restarts == 0


@pytest.mark.slow
def test_sigusr2_logs_status_and_stack_traces(tmp_path: Path) -> None:
    with started(tmp_path, SLEEPS) as up:
        up.signal(signal.SIGUSR2)
        until(lambda: any(event["event"] == "slot.stands" for event in up.events("one")))
        until(lambda: "most recent call first" in up.said)


@pytest.mark.slow
def test_sigusr1_recreates_moved_log_files(tmp_path: Path) -> None:
    with Up(tmp_path, {"one": {"command": python(CHATTY)}}, "--quiet") as up:
        log = up.place.logs / "one.log"
        until(log.exists)
        log.rename(tmp_path / "moved.log")
        up.signal(signal.SIGUSR1)
        until(log.exists)


@pytest.fixture
def systemd(tmp_path: Path) -> Iterator[socket.socket]:
    """Provide a socket that receives the messages sent to NOTIFY_SOCKET."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as line:
        line.bind(str(tmp_path / "notify"))
        line.settimeout(20)
        yield line


@pytest.mark.slow
def test_systemd_is_notified_of_start_reload_and_stop(tmp_path: Path, systemd: socket.socket) -> None:
    received: list[str] = []

    def wait_for_message(word: str) -> None:
        while not any(line.startswith(word) for line in received):
            received.extend(systemd.recv(4096).decode().splitlines())

    programs = {"one": {"command": python(SLOW)}}
    with Up(tmp_path, programs, NOTIFY_SOCKET=str(tmp_path / "notify"), WATCHDOG_USEC="400000") as up:
        wait_for_message("READY=1")
        wait_for_message("STATUS=1 of 1 slots are online")
        wait_for_message("WATCHDOG=1")
        received.clear()
        up.ask(Reload())
        wait_for_message("RELOADING=1")
        wait_for_message("MONOTONIC_USEC=")
        wait_for_message("READY=1")
        up.signal(signal.SIGTERM)
        wait_for_message("STOPPING=1")
        wait_for_message("EXTEND_TIMEOUT_USEC=")
        assert up.popen.wait(WAIT_SECONDS) == 0


@pytest.mark.slow
def test_full_or_closed_output_pipe_does_not_block_programs(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text(f"[up.one]\ncommand = {python(CHATTY)!r}\n")
    reading, writing = os.pipe()
    popen = subprocess.Popen([sys.executable, "-m", "relet", "up"], cwd=tmp_path, stdout=writing, stderr=writing)
    os.close(writing)
    beat = tmp_path / "beat"
    try:
        until(beat.exists)
        time.sleep(1)  # the pipe is full
        for _ in range(2):
            now = time.time()
            until(lambda now=now: float(beat.read_text() or 0) > now + 0.1)
            if reading:
                os.close(reading)  # and now it is closed
                reading = 0
    finally:
        popen.terminate()
        assert popen.wait(20) == 0


@pytest.mark.slow
def test_orphaned_processes_are_reaped(tmp_path: Path) -> None:
    """The supervisor must do this when it is PID 1 in a container."""
    with started(tmp_path, ORPHANS) as up:
        children = Path(f"/proc/{up.popen.pid}/task/{up.popen.pid}/children")
        until((tmp_path / "orphan").exists)
        orphan = int((tmp_path / "orphan").read_text())
        until(lambda: not psutil.pid_exists(orphan))  # A zombie exists until it is reaped.
        pids = [int(pid) for pid in children.read_text().split()]
        assert alive(pids) == {*pids}
        assert len(pids) == 2  # the program and the orphan watcher


@pytest.mark.slow
def test_child_processes_of_programs_are_killed_when_the_supervisor_is_killed(tmp_path: Path) -> None:
    """This holds even if the program has already exited and the supervisor has not noticed yet."""
    with started(tmp_path, STARTS) as up:
        until((tmp_path / "pids").exists)
        pids = [int(pid) for pid in (tmp_path / "pids").read_text().split()]
        assert alive(pids) == {*pids}
        up.signal(signal.SIGSTOP)
        os.kill(pids[0], signal.SIGTERM)
        until(lambda: not alive(pids[:1]))
        up.signal(signal.SIGKILL)
        until(lambda: not alive(pids))


def test_orphan_cleanup_exits_normally_when_the_process_to_kill_is_already_gone(tmp_path: Path) -> None:
    (tmp_path / "record").write_text(f"{orphans.boot_id()}\n{2**22 + 1}\t\t60\t0\tmark\n")
    command = [sys.executable, "-m", "relet.supervise.orphans", tmp_path / "record"]
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True, timeout=20)
    assert not (tmp_path / "record").exists()


@pytest.mark.slow
def test_orphan_cleanup_does_not_kill_an_unrelated_process_that_reuses_a_recorded_pid(tmp_path: Path) -> None:
    """A killed supervisor's record may be from another boot, or name a process with a different start time."""
    with subprocess.Popen(["sleep", "60"], start_new_session=True) as stranger:
        began = strays.start_time_of(stranger.pid)
        (tmp_path / "a").write_text(f"{orphans.boot_id()}\n{stranger.pid}\t{int(began) - 1}\t0\t1\tmark\n")
        (tmp_path / "b").write_text(f"another-boot\n{stranger.pid}\t{began}\t0\t1\tmark\n")
        (tmp_path / "c").write_text(f"{orphans.boot_id()}\n{stranger.pid}\t{began}\t0\t1\tmark\n")
        command = [sys.executable, "-m", "relet.supervise.orphans"]
        for name in ("a", "b"):
            subprocess.run([*command, tmp_path / name], stdin=subprocess.DEVNULL, check=True)
            assert alive([stranger.pid])
        subprocess.run([*command, tmp_path / "c"], stdin=subprocess.DEVNULL, check=True)
        assert stranger.wait(WAIT_SECONDS) < 0


@pytest.mark.slow
def test_worker_hanging_at_startup_is_replaced(tmp_path: Path) -> None:
    with Up(tmp_path, {"one": {"listen_timeout": "2s"}}, tasks=HANGS) as up:
        until(lambda: sum(event["event"] == "slot.started" for event in up.events("one")) > 1)
        assert "not ready within 2 s" in str(up.events("one"))
        up.until("one", "launching", "waiting")
