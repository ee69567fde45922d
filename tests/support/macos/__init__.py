"""An imitation of a Mac on Linux, as a virtual environment whose every Python process runs `imitation.py` first."""

import os
import shutil
import sys
import sysconfig
import time
import venv
from pathlib import Path

from tests.support.macos.imitation import STATE, STATE_FILE, State

NANOSECONDS = 10**9


class Mac:
    """An imitated Mac, with the packages of the current environment. Its programs are in `bin`."""

    def __init__(self, folder: Path) -> None:
        venv.create(folder, symlinks=True)
        self.bin = folder / "bin"
        self.python = str(self.bin / "python")
        self._state_file = folder / STATE_FILE
        self._state_file.write_bytes(STATE.pack(*State()))
        packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(folder)}))
        shutil.copy(Path(__file__).with_name("imitation.py"), packages / "macos_imitation.py")
        (packages / "macos.pth").write_text(
            f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n"
            "import macos_imitation; macos_imitation.install()\n"
        )
        for script in Path(sys.executable).parent.iterdir():
            if script.is_file() and not (self.bin / script.name).exists():
                self._add_program(script)

    def _add_program(self, program: Path) -> None:
        with program.open("rb") as file:
            is_script = file.read(2) == b"#!"
        if is_script:
            text = program.read_bytes().replace(os.fsencode(program.parent), os.fsencode(self.bin))
            (self.bin / program.name).write_bytes(text)
            (self.bin / program.name).chmod(0o755)
        else:
            (self.bin / program.name).symlink_to(program)

    def sleep(self, seconds: int) -> None:
        """Advance the wall clock of all processes, but not their monotonic clock."""
        self._change(wall_offset_ns=self._state.wall_offset_ns + seconds * NANOSECONDS)

    def reboot(self) -> None:
        """Begin a new boot, with a monotonic clock that has counted a minute. End all processes first."""
        self._change(boot=self._state.boot + 1, monotonic_offset_ns=60 * NANOSECONDS - time.monotonic_ns())

    def refuse_sysctl(self) -> None:
        """Make `sysctlbyname` fail, as a sandbox can."""
        self._change(has_sysctl=False)

    @property
    def _state(self) -> State:
        return State(*STATE.unpack(self._state_file.read_bytes()))

    def _change(self, **fields: int) -> None:
        state = self._state._replace(**fields)
        with self._state_file.open("r+b") as file:  # Running processes have mapped this file.
            file.write(STATE.pack(*state))
