"""Jobs with a CPU time limit are forked from a process that has imported their module, if that is safe."""

import subprocess
import sys
from pathlib import Path
from textwrap import dedent, indent

import pytest

from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="modules are preloaded on Linux")]

TASKS = """
import atexit, logging, os, random, signal, threading
from pathlib import Path
from relet import App

app = App("sqlite:///jobs.db")
task = app.task(executor="process", cpu=1, retry=1)
IMPORTED_BY = os.getpid()
kept = []

def parent_of(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])

@task
def probe() -> dict:
    kept.append(None)
    return {"pid": os.getpid(), "importer": IMPORTED_BY, "starter": parent_of(os.getppid()), "runs": len(kept),
            "random": random.random(), "word": os.environ.get("WORD")}

@task
def untidy() -> None:
    logging.getLogger("shop").warning("from the child")
    kept.append(file := open("written", "w"))
    atexit.register(file.write, "atexit")
    threading.Thread(target=lambda: (threading.main_thread().join(), file.write("thread "))).start()

@task
def spin() -> None:
    while True:
        pass

@task
def kill_worker(worker: int) -> None:
    print(IMPORTED_BY, os.getppid(), os.getpid())
    os.kill(worker, signal.SIGKILL)
    signal.pause()

def first_forked():
    while (seen := probe.enqueue().result("90s"))["starter"] == os.getpid():
        pass
    return seen
"""
MAIN = """
import logging, os, signal
from shop import *

logging.basicConfig(level="INFO")
with app.worker(lock_dir="locks"):
"""


def run_python(folder: Path, program: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", program]
    return subprocess.run(command, capture_output=True, text=True, timeout=110, check=False, cwd=folder)


def run_beside_worker(folder: Path, code: str, at_import: str = "") -> subprocess.CompletedProcess[str]:
    (folder / "shop.py").write_text(TASKS + at_import)
    return run_python(folder, MAIN + indent(dedent(code), "    "))


def test_forked_job_processes_reuse_one_import_of_the_app_but_share_no_other_state(tmp_path: Path) -> None:
    code = """
        first = first_forked()
        untidy.enqueue().result("90s")
        try:
            spin.enqueue().result("90s")
        except Exception as error:
            print(error)
        os.kill(first["starter"], signal.SIGTERM)
        second = probe.enqueue().result("90s")
        assert first["importer"] == second["importer"] == first["starter"]
        assert first["pid"] != second["pid"] and first["random"] != second["random"]
        assert first["runs"] == second["runs"] == 1
        os.environ["WORD"] = "new"
        assert probe.enqueue().result("90s")["word"] == "new"
    """
    done = run_beside_worker(tmp_path, code)

    assert done.returncode == 0, done.stderr
    assert "out of CPU time" in done.stdout
    assert done.stderr.count("from the child") == 1
    assert (tmp_path / "written").read_text() == "thread atexit"


def test_job_processes_reimport_the_app_if_importing_it_opens_a_connection(tmp_path: Path) -> None:
    code = 'seen = first_forked(); assert seen["importer"] == seen["pid"]'
    done = run_beside_worker(tmp_path, code, "import socket; connection = socket.socketpair()")

    assert done.returncode == 0, done.stderr
    assert done.stderr.count("imports shop again, which is slower, because that import opens a file") == 1


def test_killed_fork_server_is_replaced_without_leaking_processes(tmp_path: Path) -> None:
    code = """
        os.kill(first_forked()["starter"], signal.SIGKILL)
        first_forked()
        kill_worker.enqueue(os.getpid()).result("90s")
    """
    done = run_beside_worker(tmp_path, code)

    assert len(set(done.stdout.split())) == 3, done.stderr
    until(lambda: not any(Path("/proc", pid).exists() for pid in done.stdout.split()))


HAZARDS = {
    "value = logging.FileHandler('log'), random.SystemRandom(), threading.Lock()": "",
    "threading.Thread(target=signal.pause, daemon=True).start()": "starts a thread",
    "os.fork() or os._exit(0)": "starts a process",
    "file = open('log', 'a')": "opens a file or a connection",
    "memory = mmap.mmap(-1, 10)": "creates shared memory or a process lock",
    "folder = tempfile.TemporaryDirectory()": "uses temporary files,creates or uses a random number generator",
    "generator = random.Random()": "creates or uses a random number generator",
    "random.seed(1)": "creates or uses a random number generator",
    "os.chdir('..')": "changes the working directory",
    "signal.alarm(1000)": "sets a timer or handles SIGTERM",
}


def test_each_kind_of_resource_that_is_unsafe_to_share_across_a_fork_is_detected(tmp_path: Path) -> None:
    program = f"""
        import logging, mmap, os, random, signal, tempfile, threading
        from relet.work.executors.fork_hazards import process_resources

        for code in {list(HAZARDS)}:
            before = process_resources()
            exec(code)
            print(",".join(name for name, state in process_resources().items() if state != before[name]))
    """
    done = run_python(tmp_path, dedent(program))

    assert done.stdout.splitlines() == list(HAZARDS.values()), done.stderr
