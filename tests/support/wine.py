"""Run Windows' own Python under Wine. `.ci/install-windows-python` installs both."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Thread

import relet
from tests.support.programs import require_program
from tests.support.waiting import until

TIMEOUT_S = 300
BOOT_KEY = r"HKLM\SYSTEM\CurrentControlSet\Control\Session Manager\Memory Management\PrefetchParameters"

DISABLED_LIBRARIES = "mscoree,mshtml,winedbg.exe,wbemprox="
"""The parts of Wine that would ask to download something, wait for a debugger, or crash in `platform.uname()`."""


def wine_command() -> list[str]:
    """Return the command that starts Wine, without address randomization unless a container forbids that.

    Debian's Wine does not reserve the fixed addresses of Windows, so a program cannot start if its heap lands on one.
    """
    fixed_addresses = ["setarch", "--addr-no-randomize"]
    allowed = shutil.which("setarch") and subprocess.call([*fixed_addresses, "true"], stderr=subprocess.DEVNULL) == 0
    return [*(fixed_addresses if allowed else []), require_program("wine")]


class Program:
    """A running Windows program. Its output goes through a pipe, because Python under Wine cannot write to a file."""

    def __init__(self, command: list[str], folder: Path, variables: dict[str, str]) -> None:
        self.output = ""
        self.process = subprocess.Popen(
            command,
            cwd=folder,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        self._reader = Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        with self.process.stdout as lines:
            for line in lines:
                self.output += line.decode("cp1252", "replace")

    def wait_for_output(self, text: str) -> None:
        until(lambda: text in self.output or not self._reader.is_alive(), TIMEOUT_S)
        assert text in self.output, self.output

    def finish(self, status: int = 0) -> str:
        """Wait until the program has exited with this status, and return its output."""
        self._reader.join(TIMEOUT_S)
        assert not self._reader.is_alive(), self.output
        assert self.process.wait() == status, self.output
        return self.output


class Windows:
    """A Windows installation of Wine, with its own drive C: and registry."""

    def __init__(self, prefix: Path) -> None:
        self.drive_c = prefix / "drive_c"
        self._wine = wine_command()
        self._python = str(Path(require_program("windows-python.exe")).resolve())
        self._programs: list[Program] = []
        self.variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(prefix),
            "LANG": "C.UTF-8",
            "WINEPREFIX": str(prefix),
            "WINEDEBUG": "-all",
            "WINEDLLOVERRIDES": DISABLED_LIBRARIES,
            "PYTHONPATH": f"Z:{Path(relet.__file__).parents[1]}",
        }

    def start(self, folder: Path, *arguments: str, **variables: str) -> Program:
        """Start `python.exe` with these arguments."""
        self._programs.append(Program([*self._wine, self._python, *arguments], folder, self.variables | variables))
        return self._programs[-1]

    def configure(self, *command: str) -> None:
        """Run one of Wine's own tools. It gets no pipe, because the services that it starts would keep that open."""
        variables = self.variables | {"WINEDEBUG": "fixme-all"}  # Unlike "-all", this prints Wine's errors.
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            status = subprocess.call(
                [*self._wine, *command], env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
            output.seek(0)
            assert status == 0, f"wine {' '.join(command)} exited with {status}:\n{output.read()}"

    def kill_programs(self) -> None:
        while self._programs:
            process = self._programs.pop().process
            process.kill()
            process.wait()


@contextmanager
def running_windows() -> Iterator[Windows]:
    """Set up a new Windows 10, and remove it afterwards."""
    server = require_program("wineserver")
    require_program("windows-python.exe")
    prefix = Path(tempfile.mkdtemp(prefix="relet-wine-", dir="/var/tmp"))  # 700 MB is too much for /dev/shm.
    windows = Windows(prefix)
    try:
        # Keep Wine's server running between programs, because it takes seconds to start.
        subprocess.run([server, "--persistent"], env=windows.variables, check=True)
        windows.configure("winecfg", "-v", "win10")
        # Windows counts its boots in this value, which Wine lacks.
        windows.configure("reg", "add", BOOT_KEY, "/v", "BootId", "/t", "REG_DWORD", "/d", "7")
        yield windows
    finally:
        windows.kill_programs()
        for flag in ("--kill", "--wait"):  # These reach only the server of this prefix.
            subprocess.run([server, flag], env=windows.variables, check=False)
        shutil.rmtree(prefix)
