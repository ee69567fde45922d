"""The unit file that `relet up systemd` prints is valid, and leaves workers time to drain."""

import subprocess
import sys
from configparser import ConfigParser
from pathlib import Path

import pytest

from relet.supervise.systemd import Service, unit
from tests.support.programs import require_program
from tests.support.units import SECOND


def build_unit(folder: Path, *, user: str = "") -> tuple[str, ConfigParser]:
    command = [sys.executable, "-m", "relet", "up", "--folder", f"{folder}/it's 100% $here"]
    service = Service(command, folder, [folder / "a b"], 62 * SECOND, user, reload_command=command, sets_pwd=True)
    text = "\n".join(unit(service)) + "\n"
    parsed = ConfigParser(interpolation=None, strict=False, comment_prefixes="#")
    parsed.optionxform = str  # pyright: ignore[reportAttributeAccessIssue]  the documented way to keep case
    parsed.read_string(text)
    return text, parsed


def test_generated_unit_file_gives_workers_time_to_drain_and_sets_restart_to_always(tmp_path: Path) -> None:
    _, parsed = build_unit(tmp_path)
    service = parsed["Service"]
    assert service["Type"] == "notify"
    assert service["TimeoutStopSec"] == "72"
    assert service["KillMode"] == "mixed"  # only the supervisor gets the first signal
    assert (service["Restart"], service["WatchdogSec"]) == ("always", "30")
    assert "78" in service["RestartPreventExitStatus"].split()
    assert parsed["Unit"]["StartLimitIntervalSec"] == "0"


def test_lock_files_outlast_a_restart_of_the_service(tmp_path: Path) -> None:
    service = build_unit(tmp_path, user="jobs")[1]["Service"]
    assert (service["RuntimeDirectory"], service["Environment"]) == ("%N", "RELET_LOCK_DIR=%t/%N")
    assert service["RuntimeDirectoryPreserve"] == "yes"


def test_special_characters_in_paths_are_escaped(tmp_path: Path) -> None:
    _, parsed = build_unit(tmp_path, user="jobs")
    assert parsed["Service"]["ExecStart"].endswith(f'up --folder "{tmp_path}/it\'s 100%% $$here"')
    assert parsed["Service"]["ReadWritePaths"] == f'{tmp_path} "{tmp_path}/a b"'


@pytest.mark.system
@pytest.mark.parametrize("user", ["", "root"])
def test_generated_unit_file_passes_systemd_analyze_verify(tmp_path: Path, user: str) -> None:
    file = tmp_path / "jobs.service"
    file.write_text(build_unit(tmp_path, user=user)[0])
    done = subprocess.run(
        [require_program("systemd-analyze"), "verify", file], capture_output=True, text=True, check=False
    )
    about_it = [line for line in done.stderr.splitlines() if line.startswith((str(file), "jobs.service"))]
    assert not about_it
    assert done.returncode == 0
