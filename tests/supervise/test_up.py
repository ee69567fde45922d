"""How `relet up` handles programs that crash, use too much memory, hang or refuse to stop.

All programs run side by side under one supervisor.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from socket import create_connection
from threading import Event, Thread

import pytest

from relet.cli import main
from relet.supervise.control import Reload, Restart, Scale, Start, Stop
from relet.supervise.strays import MARK
from tests.support.up import Up, alive, free_port, python
from tests.support.waiting import until

QUICK = {"exp_backoff_restart_delay": "10ms", "restart_window": "30s", "error_cooldown": "0s"}
GROWS = "data = b'x' * 120_000_000; import time; time.sleep(600)"
LATE = """
import os, time
if os.path.exists("late"):
    time.sleep(0.2)
    raise SystemExit(1)
open("late", "w").close()
time.sleep(2.5)
raise SystemExit(1)
"""
SLOW = """
import signal, time
def end(*_):
    time.sleep(2.5)
    open("slow", "w").write("all done")
    raise SystemExit(0)
signal.signal(signal.SIGTERM, end)
open("slow.ready", "w").close()
while True: time.sleep(1)
"""
PRINTS_INSTANCE = "import os; print('I am', os.environ['WORKER_INSTANCE'], 'in slot', os.environ['SLOT'])"
STUBBORN = """
import signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
open("stubborn.ready", "w").close()
time.sleep(600)
"""
FORKS = """
import subprocess, time
subprocess.Popen(["sleep", "600"], start_new_session=True)
subprocess.Popen(["sleep", "601"])
time.sleep(600)
"""

SERVES = """
import os, signal, socket, time
ended = []
signal.signal(signal.SIGTERM, lambda *_: ended.append(True))
assert (os.environ["LISTEN_FDS"], os.environ["LISTEN_PID"]) == ("1", str(os.getpid()))
time.sleep(0.5)
server = socket.socket(fileno=3)
server.settimeout(0.1)
while not ended:
    try:
        line, _ = server.accept()
    except TimeoutError:
        continue
    line.sendall(str(os.getpid()).encode())
    line.close()
"""


@pytest.fixture(scope="module")
def port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory, port: int) -> Iterator[Up]:
    programs = {
        "boot": {"command": python("raise SystemExit(1)"), "max_restarts": 3, **QUICK},
        "late": {"command": python(LATE), "max_restarts": 3, "min_uptime": "1s", **QUICK},
        "grows": {"command": python(GROWS), "max_memory_restart": "70M"},  # "Far over" then begins above 100 MB.
        "slow": {"command": python(SLOW), "kill_timeout": "20s"},
        "stubborn": {"command": python(STUBBORN), "kill_timeout": "500ms"},
        "forks": {"command": python(FORKS)},
        "once": {"command": python(PRINTS_INSTANCE), "instances": 2, "stop_exit_codes": [0]},
        "ours": {"command": ["python", "-c", "import relet"], "stop_exit_codes": [0], "max_restarts": 1, **QUICK},
        "missing": {"command": "no-such-program", "max_restarts": 1, **QUICK},
        "serves": {"command": python(SERVES), "listen": f"127.0.0.1:{port}"},
        "scaled": {"command": ["sleep", "500"]},
        "unwanted": {"command": ["true"], "stop_exit_codes": [0]},
        "wrong": {"command": python("raise SystemExit(78)")},
    }
    with Up(tmp_path_factory.mktemp("up"), programs) as up:
        yield up


def starts(up: Up, slot: str) -> int:
    return sum(event["event"] == "slot.started" for event in up.events(slot))


def starts_until_errored(up: Up, slot: str) -> int:
    """Count the starts once the log, which lags behind the supervisor's replies, shows that it has given up."""
    until(lambda: any(event["event"] == "slot.errored" for event in up.events(slot)))
    return starts(up, slot)


@pytest.mark.slow
def test_program_crashing_at_startup_is_marked_errored(up: Up) -> None:
    slot = up.until("boot", "errored")
    assert starts_until_errored(up, "boot") == 4  # the first one, and three restarts
    assert "it exited 4 times within 30 s; exit status 1" in slot.trouble


@pytest.mark.slow
def test_program_that_keeps_crashing_after_a_successful_start_is_marked_as_errored(up: Up) -> None:
    up.until("late", "errored")
    assert starts_until_errored(up, "late") == 4


@pytest.mark.slow
def test_program_far_over_memory_limit_is_replaced(up: Up) -> None:
    ended = until(lambda: [event for event in up.events("grows") if event["event"] == "slot.ended"])
    assert re.search(r"uses 1\d\d MB of memory", ended[0]["cause"])
    until(lambda: starts(up, "grows") > 1)


@pytest.mark.slow
def test_stop_command_waits_for_a_program_that_is_slow_to_shut_down(up: Up) -> None:
    up.until("slow", "online")
    until((up.folder / "slow.ready").exists)
    assert up.ask(Stop(("slow",))).slots[0].state == "stopped"
    assert (up.folder / "slow").read_text() == "all done"


@pytest.mark.slow
def test_program_ignoring_sigterm_is_killed(up: Up) -> None:
    pid = up.until("stubborn", "online").pid
    until((up.folder / "stubborn.ready").exists)
    assert up.ask(Restart(("stubborn",))).slots[0].pid not in (None, pid)
    assert not alive([pid])
    until(lambda: "killed by SIGQUIT" in str(up.events("stubborn")))


@pytest.mark.slow
def test_stopping_a_program_also_kills_the_processes_that_it_started(up: Up) -> None:
    """This includes descendants that have left the program's process group."""

    def sleepers() -> list[int]:
        found = (path.parent for path in Path("/proc").glob("[0-9]*/cmdline") if _reads(path, b"sleep\x0060"))
        return [int(path.name) for path in found if _reads(path / "environ", f"{MARK}={up.popen.pid}-".encode())]

    up.until("forks", "online")
    assert len(until(lambda: found if len(found := sleepers()) == 2 else None)) == 2
    up.ask(Stop(("forks",)))
    until(lambda: not sleepers())


def _reads(path: Path, text: bytes) -> bool:
    try:
        return text in path.read_bytes()
    except OSError:
        return False


def test_program_is_not_restarted_when_its_exit_code_is_configured_to_mean_stop(up: Up) -> None:
    up.until("once", "stopped")
    assert until(lambda: starts(up, "once")) == 1


def test_each_instance_of_a_program_gets_its_name_and_number_in_environment_variables(up: Up) -> None:
    up.until("once-2", "stopped")
    until(lambda: "I am once in slot 1" in up.said and "I am once-2 in slot 2" in up.said)


def test_program_whose_command_is_python_runs_with_the_same_interpreter_as_the_supervisor(up: Up) -> None:
    up.until("ours", "stopped")  # another interpreter could not import relet, and the program would be errored


def test_missing_executable_is_named_in_error(up: Up) -> None:
    assert "no-such-program cannot be started: No such file" in up.until("missing", "errored").trouble


def test_program_must_be_restarted_manually_after_a_configuration_error(up: Up) -> None:
    assert "reported a configuration error" in up.until("wrong", "errored").trouble
    assert starts_until_errored(up, "wrong") == 1
    up.ask(Start(("wrong",)))
    until(lambda: starts(up, "wrong") == 2)


@pytest.mark.slow
def test_reload_with_missing_settings_file_changes_nothing(up: Up) -> None:
    """This can happen during a checkout. The default programs must not replace the configured ones."""
    file, before = up.folder / "relet.toml", set(up.slots())
    file.rename(up.folder / "away")
    answer = up.ask(Reload())
    (up.folder / "away").rename(file)
    assert not answer.good
    assert "relet.toml is missing" in answer.said
    assert set(up.slots()) == before


@pytest.mark.slow
def test_scale_command_adds_and_removes_processes_of_a_program(up: Up) -> None:
    assert [slot.name for slot in up.ask(Scale("scaled", 3)).slots] == ["scaled", "scaled-2", "scaled-3"]
    pid = up.slots()["scaled-2"].pid
    up.ask(Scale("scaled", 1))
    until(lambda: not alive([pid]))
    assert [name for name in up.slots() if name.startswith("scaled")] == ["scaled"]


@pytest.mark.slow
def test_socket_activated_server_reloads_without_refusing_connections(up: Up, port: int) -> None:
    served: list[int] = []
    over = Event()

    def visit() -> None:
        while not over.is_set():
            with create_connection(("127.0.0.1", port), timeout=20) as line:
                served.append(int(line.recv(100)))

    old = up.until("serves", "online").pid
    visitor = Thread(target=visit)
    visitor.start()
    try:
        until(lambda: served)
        new = up.ask(Reload(("serves",))).slots[0].pid
        until(lambda: served and served[-1] == new)
    finally:
        over.set()
        visitor.join()
    assert {*served} == {old, new}


@pytest.mark.slow
def test_port_is_released_when_program_is_stopped(up: Up, port: int) -> None:
    up.until("serves", "online")
    up.ask(Stop(("serves",)))
    try:
        with pytest.raises(ConnectionRefusedError):
            create_connection(("127.0.0.1", port))
    finally:
        up.ask(Start(("serves",)))  # Another test of this module uses the program.


@pytest.mark.slow
def test_error_for_a_misspelled_program_name_suggests_the_correct_name(up: Up) -> None:
    answer = up.ask(Stop(("stuborn",)))
    assert not answer.good
    assert "Did you mean stubborn?" in answer.said


@pytest.mark.slow
def test_delete_command_removes_the_program_and_prints_its_name(up: Up, capsys: pytest.CaptureFixture[str]) -> None:
    up.until("unwanted", "stopped")
    assert main(["up", "delete", "unwanted", "--folder", str(up.place.folder)]) == 0
    assert "deleted unwanted" in capsys.readouterr().err
    assert "unwanted" not in up.slots()


@pytest.mark.slow
def test_supervisor_does_not_import_the_database_app_or_worker_modules() -> None:
    code = (
        "import sys, relet.cli.processes.up; "
        "print([m for m in sys.modules if m.startswith(('relet.store', 'relet.app', 'relet.work', 'apsw', 'psycopg'))])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout.strip() == "[]"
