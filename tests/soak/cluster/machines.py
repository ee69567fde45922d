"""Simulated machines that can be killed, frozen and disconnected."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import apsw
import psutil

from tests.support.pages import ROOT
from tests.support.postgres import await_end

ADDRESSES = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
SETTINGS = """
app = "tests.soak.cluster.tasks:app"
lease = "9s"
lock_dir = "{home}/locks"
[up.worker]
[up.producer]
command = "{python} -m tests.soak.cluster.tasks {number}"
"""


def ip(*commands: str, within: tuple[str, ...] = ()) -> None:
    subprocess.run([*within, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Machine:
    def __init__(self, number: int, place: Path, network: int) -> None:
        """Set up the machine. `network` is the PID of a process that holds its network namespace."""
        self.number = number
        self.home = place / f"machine{number}"
        self._enter = ("nsenter", f"--net=/proc/{network}/ns/net")
        self._env = {
            name: value for name, value in os.environ.items() if not name.startswith("RELET_") or name == "RELET_ETCD"
        }
        self._env["PYTHONPATH"] = str(ROOT)
        self._process: subprocess.Popen[bytes] | None = None
        self.home.mkdir(parents=True)
        (self.home / "relet.toml").write_text(SETTINGS.format(home=self.home, python=sys.executable, number=number))
        ip(f"link add name cable{number} type veth peer name eth0 netns {network}")
        ip("link set lo up", f"address add {ADDRESSES[number - 1]}/24 dev eth0", "link set eth0 up", within=self._enter)
        self.plug()

    def relet(self, *words: str) -> Any:
        """Run a `relet` command on this machine and return its JSON output, or None if it prints nothing."""
        command = [*self._enter, sys.executable, "-m", "relet", *words, "--json", "--quiet"]
        done = subprocess.run(command, cwd=self.home, env=self._env, stdout=subprocess.PIPE, timeout=300, check=False)
        return json.loads(done.stdout or "null")

    def boot(self) -> None:
        alone = ("unshare", "--pid", "--kill-child", "--mount-proc", "sh", "-c", '"$@" & wait', "init")
        with (self.home / "log").open("ab") as log:
            command = [*self._enter, *alone, sys.executable, "-m", "relet", "up"]
            self._process = subprocess.Popen(command, cwd=self.home, env=self._env, stdout=log, stderr=log)

    def processes(self) -> list[psutil.Process]:
        return psutil.Process(self._process.pid).children(recursive=True) if self._process else []

    def signal(self, number: int, only: str = "") -> list[psutil.Process]:
        """Send a signal to all processes of the machine, or to the processes named `only`."""
        found = self.processes()
        for process in found:
            with suppress(psutil.NoSuchProcess):
                if only in ("", process.name()):
                    process.send_signal(number)
        return found

    def kill(self) -> None:
        await_end(self.signal(signal.SIGKILL))
        if self._process:
            self._process.kill()
            self._process.wait()
            self._process = None

    def plug(self) -> None:
        ip(f"link set cable{self.number} master switch up")

    def unplug(self) -> None:
        """Disconnect the machine at the switch, so that its packets vanish without an error."""
        ip(f"link set cable{self.number} nomaster")

    def wipe(self) -> None:
        shutil.rmtree(self.home / "relet-cluster")

    @property
    def copy(self) -> Path:
        return next(self.home.glob("relet-cluster/*/copy.db"))


def read(file: Path, sql: str, *values: Any) -> list[Any]:
    with closing(apsw.Connection(str(file), flags=apsw.SQLITE_OPEN_READONLY)) as db:
        db.set_busy_timeout(30_000)
        return db.execute(sql, values).fetchall()


@contextmanager
def rack(place: Path) -> Iterator[list[Machine]]:
    """Yield three machines, not yet booted, on a virtual switch that this process is also connected to."""
    ip(
        "link add name switch address 02:00:00:00:00:fe type bridge",
        "address add 192.0.2.254/24 dev switch",
        "link set switch up",
    )
    with ExitStack() as stack:
        stack.callback(ip, "link delete switch")
        machines: list[Machine] = []
        for number in (1, 2, 3):
            hold = ["unshare", "--net", "sh", "-c", "echo; read _"]
            holder = stack.enter_context(subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            holder.stdout.readline()
            machines.append(Machine(number, place, holder.pid))
            stack.callback(ip, f"link delete cable{number}")
            stack.callback(machines[-1].kill)
        yield machines
