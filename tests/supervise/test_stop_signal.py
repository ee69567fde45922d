"""Which processes of a command get its stop signal, and how long the supervisor waits for them."""

from __future__ import annotations

import os
import shlex
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from relet.supervise import process_group
from relet.supervise.program import Bounds, Program, ProgramKind
from relet.supervise.slot import Slot
from tests.supervise.test_fleet import FleetHarness
from tests.support.units import HOUR, MINUTE, SECOND
from tests.support.up import alive, python
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SERVER = """
import os, pathlib, signal, subprocess, sys, time
job = subprocess.Popen(["sleep", "600"])
def stop(*_):
    pathlib.Path("stopping").touch()
    while not os.path.exists("go"):
        time.sleep(0.01)
    pathlib.Path("stopped").touch()
    print("stopped")
    sys.exit()
signal.signal(signal.SIGTERM, stop)
signal.signal(signal.SIGQUIT, lambda *_: pathlib.Path("quit").touch())
pathlib.Path("pids").write_text(f"{os.getpid()} {job.pid}")
time.sleep(600)
"""
WORKER = f"""
from relet.work.system.announcement import announce_worker, on_end_of_grace
on_end_of_grace(lambda: pathlib.Path("requeued").touch())
announce_worker({HOUR})
{SERVER}"""
LAUNCHERS: dict[str, Callable[[list[str]], list[str]]] = {
    "none": lambda command: command,
    "shell": lambda command: ["sh", "-c", f"{shlex.join(command)}; true"],
    "ignores the signal": lambda command: python(
        f"import signal, subprocess; signal.signal(15, lambda *_: None); subprocess.run({command!r})"
    ),
    "exits at the signal": lambda command: ["sh", "-c", f"trap 'exit' TERM; {shlex.join(command)} & wait"],
}


def start(harness: FleetHarness, folder: Path, command: list[str]) -> tuple[int, int]:
    """Start a command that runs `SERVER`, and return the PIDs of that server and of its child."""
    bounds = Bounds(max_memory_bytes=2**30)
    harness.fleet.add(Program("shop", ProgramKind.OTHER, tuple(command), cwd=str(folder), bounds=bounds))
    server, job = until(lambda: (folder / "pids").exists() and (folder / "pids").read_text()).split()
    return int(server), int(job)


def time_until_kill(harness: FleetHarness) -> int:
    due_at = harness.fleet.slots["shop"].next_at
    assert due_at is not None
    return due_at - harness.fleet.clock.steady()


def finish(harness: FleetHarness, folder: Path) -> None:
    """Let the server complete its shutdown, which the supervisor must not have cut short."""
    until((folder / "stopping").exists)
    harness.fleet.reap()
    (folder / "go").touch()
    until(lambda: harness.fleet.reap() or harness.fleet.is_idle)
    assert (folder / "stopped").exists()


@pytest.mark.parametrize("launcher", LAUNCHERS)
@pytest.mark.parametrize("method", [Slot.stop, Slot.drain], ids=["stop", "scale down"])
def test_worker_keeps_its_children_and_gets_its_grace(tmp_path: Path, launcher: str, method: Callable) -> None:
    with FleetHarness(tmp_path) as harness:
        worker, job = start(harness, tmp_path, LAUNCHERS[launcher](python(WORKER)))
        harness.fleet.each(method)
        until((tmp_path / "stopping").exists)

        assert alive([worker, job]) == {worker, job}
        assert time_until_kill(harness) > HOUR
        finish(harness, tmp_path)
        until(lambda: not alive([worker, job]))
        assert not list(tmp_path.glob("*.workers"))


@pytest.mark.parametrize("launcher", ["none", "shell", "ignores the signal"])
def test_all_processes_of_another_program_get_the_signal(tmp_path: Path, launcher: str) -> None:
    with FleetHarness(tmp_path) as harness:
        _, child = start(harness, tmp_path, LAUNCHERS[launcher](python(SERVER)))
        harness.fleet.each(Slot.stop)

        until(lambda: not alive([child]))
        assert time_until_kill(harness) <= 30 * SECOND
        finish(harness, tmp_path)


def test_readers_of_the_output_of_a_worker_are_spared(tmp_path: Path) -> None:
    command = f"sleep 600 & echo $! > sibling; {shlex.join(python(WORKER))} | cat | tee log"
    with FleetHarness(tmp_path) as harness:
        start(harness, tmp_path, ["sh", "-c", command])
        harness.fleet.each(Slot.stop)

        until(lambda: not alive([int((tmp_path / "sibling").read_text())]))
        until((tmp_path / "stopping").exists)
        (tmp_path / "go").touch()
        until(lambda: (tmp_path / "log").read_text() == "stopped\n")


def test_process_that_ignores_the_signal_does_not_delay_the_stop(tmp_path: Path) -> None:
    deaf = SERVER.replace("signal.SIGTERM, stop", "signal.SIGTERM, signal.SIG_IGN")
    with FleetHarness(tmp_path) as harness:
        server, _ = start(harness, tmp_path, LAUNCHERS["shell"](python(deaf)))
        harness.fleet.each(Slot.stop)

        until(lambda: harness.fleet.reap() or harness.fleet.is_idle)
        until(lambda: not alive([server]))


def test_worker_behind_a_dead_shell_is_killed_after_its_grace(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        pids = start(harness, tmp_path, LAUNCHERS["shell"](python(WORKER)))
        fleet = harness.fleet
        slot = fleet.slots["shop"]
        fleet.each(Slot.stop)
        until((tmp_path / "stopping").exists)

        fleet.do(slot, slot.tick(fleet.clock.steady() + HOUR + MINUTE))
        until((tmp_path / "quit").exists)
        fleet.do(slot, slot.tick(fleet.clock.steady() + 2 * HOUR))
        until(lambda: fleet.tick() or fleet.is_idle)
        until(lambda: not alive(pids))


@pytest.mark.parametrize(
    "method", [Slot.stop_fast, lambda slot, now: slot.on_memory_sample(1, 2**31, now)], ids=["fast stop", "memory"]
)
def test_urgent_stop_does_not_wait_for_the_grace(tmp_path: Path, method: Callable) -> None:
    with FleetHarness(tmp_path) as harness:
        start(harness, tmp_path, python(WORKER))
        harness.fleet.each(method)
        assert time_until_kill(harness) <= 30 * SECOND


def test_fast_stop_ends_the_grace_of_a_worker_behind_a_shell(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        start(harness, tmp_path, LAUNCHERS["shell"](python(WORKER)))
        harness.fleet.each(Slot.stop)
        until((tmp_path / "stopping").exists)
        assert not (tmp_path / "requeued").exists()

        harness.fleet.each(Slot.stop_fast)
        until((tmp_path / "requeued").exists)


def test_reload_waits_until_the_new_worker_has_announced_itself(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        start(harness, tmp_path, python(WORKER))
        fleet = harness.fleet
        slot = fleet.slots["shop"]
        results: list[str] = []
        (tmp_path / "go").touch()
        fleet.reload([slot], "reloaded", results.append)
        until(lambda: fleet.reap() or 2 in slot.processes)
        assert slot.processes[2].awaits_announcement

        until(lambda: fleet.tick() or results)
        assert results == [""]


def test_ps_lists_the_same_process_group_as_proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with FleetHarness(tmp_path) as harness:
        server, job = start(harness, tmp_path, python(SERVER))
        members = process_group.members_of(server)
        assert [members[pid].catches(signal.SIGTERM) for pid in (server, job)] == [True, False]

        monkeypatch.setattr(process_group, "HAS_PROC", False)
        members = process_group.members_of(server)
        assert {pid: member.parent for pid, member in members.items()} == {server: os.getpid(), job: server}
