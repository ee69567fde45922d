"""A program forked from the warm parent behaves like one that was started normally."""

import os
import signal
import subprocess
import sys

import pytest

from tests.support import warm

LOOK = """
import os, sys
print(sys.argv[1:], sys.path, os.getcwd(), os.environ["WORD"], os.getppid(), os.getsid(0) == os.getpid(), __name__)
print(input(), sys.stdout.line_buffering, sys.stdout.write_through, sys.stdout.encoding, file=sys.stderr)
print(sorted(os.listdir("/dev/fd")))
sys.exit(3)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "words", [("-c", LOOK), ("-m", "look"), ("-X", "faulthandler", "look.py")], ids=["code", "module", "file"]
)
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_script_gives_the_same_output_in_a_preloaded_python_process_as_in_a_normal_subprocess(
    words, unbuffered, tmp_path
):
    (tmp_path / "look.py").write_text(LOOK)
    env = os.environ | {"WORD": "so", "PYTHONPATH": "/lib", "PYTHONUNBUFFERED": unbuffered}
    with (tmp_path / "kept").open("w") as kept:
        how = {
            "cwd": tmp_path,
            "env": env,
            "pass_fds": [kept.fileno()],
        }
        how |= {"input": "said\n", "capture_output": True, "text": True, "start_new_session": True}
        ran = [start([sys.executable, *words, "a b"], **how) for start in (subprocess.run, warm.run)]

    assert vars(ran[0]) == vars(ran[1])
    assert ran[1].returncode == 3


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere every start is cold")
@pytest.mark.parametrize(("env", "imported"), [({}, "True"), ({"TZ": "Asia/Kathmandu"}, "False")])
def test_changing_python_startup_variables_forces_a_fresh_interpreter(env, imported):
    warm.parent()
    command = [sys.executable, "-c", "import sys; print('relet' in sys.modules)"]

    assert warm.run(command, env=os.environ | env, capture_output=True, text=True).stdout.strip() == imported


def test_preloaded_python_process_can_be_killed_and_waited_for():
    process = warm.Popen([sys.executable, "-c", "import signal; signal.pause()"])
    process.kill()

    assert process.wait() == -signal.SIGKILL
