"""Run pytest with the given arguments. If only a few tests fail, run those a second time.

A test that passes then is printed as FLAKY. It does not fail the run, but it is still a bug to find. A test of the
guarantees gets no second try, because a lost or repeated job may show in only one run out of many.
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

MAX_RERUNS = 5
GUARANTEE_FOLDERS = re.compile(
    r"tests/(atomic|combinations|crash|explorer|failover|move|rolling_deploy|simulation|soak|store|upgrade)/"
)
KILL_OR_CRASH = re.compile(rb"kill|crash", re.IGNORECASE)


def checks_a_guarantee(test: str) -> bool:
    """Return whether the test is in one of `GUARANTEE_FOLDERS`, or in a file that mentions a kill or a crash."""
    file = test.partition("::")[0]
    return bool(GUARANTEE_FOLDERS.match(file) or KILL_OR_CRASH.search(Path(file).read_bytes()))


def run_pytest(cache: str, *options: str) -> tuple[int, set[str]]:
    """Return pytest's exit status and the ids of the failed tests."""
    command = [sys.executable, "-m", "pytest", *sys.argv[1:], "-o", f"cache_dir={cache}", *options]
    with subprocess.Popen(command) as process:
        try:
            process.wait()
        except KeyboardInterrupt:  # pytest got the signal too, and still has to print its failures.
            process.wait()
    failed = Path(cache, "v", "cache", "lastfailed")
    return process.returncode, set(json.loads(failed.read_bytes()) if failed.exists() else ())


def main() -> int:
    with TemporaryDirectory() as cache:
        status, failed = run_pytest(cache, "-rsfE", "--durations=25")
        all_were_collected = all("::" in test for test in failed)
        if status != pytest.ExitCode.TESTS_FAILED or not all_were_collected or not 0 < len(failed) <= MAX_RERUNS:
            return status
        if any(map(checks_a_guarantee, failed)):
            sys.stdout.write("A test of the guarantees has failed, so no test gets a second try.\n")
            return status
        # The markers of a case depend on the other cases, which are not collected this time.
        status, failed_again = run_pytest(cache, "-rsfE", "--last-failed", "-n0", "-m", "")
    sys.stdout.writelines(f"FLAKY {test}\n" for test in sorted(failed - failed_again))
    return status


if __name__ == "__main__":
    sys.exit(main())
