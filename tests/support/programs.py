"""Find the outside programs that system tests need."""

import os
import shutil
import sysconfig
from pathlib import Path
from typing import NoReturn

import pytest

IN_CI = bool(os.environ.get("CI"))
IS_FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))

# Debian installs servers here, and an ordinary user's PATH leaves these folders out.
SERVER_FOLDERS = ("/usr/sbin", "/usr/local/sbin")

CI_PROGRAMS = (
    "bash",
    "cc",
    "chromium-headless-shell",
    "etcd",
    "git",
    "make",
    "mariadbd",
    "pgbouncer",
    "pgbouncer-recent",
    "redis-server",
    "systemd-tmpfiles",
    "tinyproxy",
)
"""What `.ci/install-programs --smoke` installs, or finds on any machine that can run it."""

test_runs_in_ci = False
"""Whether CI can choose the running test. `tests/conftest.py` sets this."""


def missing_program(reason: str) -> NoReturn:
    """Skip the test on a developer's machine. Fail it in CI, where a skip would hide that nothing was tested."""
    if IN_CI:
        pytest.fail(f"{reason}. In CI, everything that the tests need must be present.", pytrace=False)
    pytest.skip(reason)


def require_program(*names: str) -> str:
    """Return the path of the first of these programs that is installed. Mark a test that calls this as `system`."""
    if test_runs_in_ci and Path(names[0]).name not in CI_PROGRAMS:
        advice = "Add this test to NEED_MORE_PROGRAMS in tests/support/tiers.py"
        pytest.fail(f"{names[0]} is not among the programs of CI. {advice}.", pytrace=False)
    search_path = os.pathsep.join([os.environ.get("PATH", os.defpath), *SERVER_FOLDERS])
    for name in names:
        if path := shutil.which(name, path=search_path):
            return path
    missing_program(f"{names[0]} is not installed")


def require_etcd() -> str:
    """Return the path of etcd, which the variable RELET_ETCD can override as it does for the product."""
    return require_program(os.environ.get("RELET_ETCD", "etcd"))
