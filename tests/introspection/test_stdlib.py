"""Check what Relet assumes about the internals of the standard library."""

import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool

from relet.introspection.stdlib import (
    executor_threads,
    is_pool_terminated,
    raw_environment,
    set_exit_code,
    signal_handlers,
)

EXIT = """
import atexit, os, threading
import subprocess
import sys
from relet.introspection.stdlib import set_exit_code
from relet.introspection.stdlib import forget_exit_handlers, run_exit_handlers

atexit.register(print, "forgotten", flush=True)
forget_exit_handlers()
threading.Thread(target=lambda: (threading.main_thread().join(), print("thread"))).start()
atexit.register(print, "atexit", flush=True)
run_exit_handlers()
os._exit(0)
"""
HELPERS = """
from multiprocessing import forkserver
import subprocess
import sys
from relet.introspection.stdlib import set_exit_code
from relet.introspection.stdlib import multiprocessing_helpers

print(len(multiprocessing_helpers()))
forkserver.ensure_running()
print(len(multiprocessing_helpers()))
"""


def output_of(program):
    return subprocess.check_output([sys.executable, "-c", program], text=True).split()


def test_exit_waits_for_threads_and_then_calls_handlers():
    assert output_of(EXIT) == ["thread", "atexit"]


def test_fork_server_and_resource_tracker_are_found():
    assert output_of(HELPERS) == ["0", "2"]


def test_thread_of_an_executor_is_recognized():
    with ThreadPoolExecutor() as pool:
        assert pool.submit(threading.current_thread).result() in executor_threads()


def test_terminated_pool_is_recognized():
    with ThreadPool(1) as pool:
        assert not is_pool_terminated(pool)
    pool.join()
    assert is_pool_terminated(pool)


def test_shortcuts_agree_with_the_public_functions():
    assert raw_environment() == dict(os.environb)
    assert signal_handlers([signal.SIGINT]) == {signal.SIGINT: signal.getsignal(signal.SIGINT)}


def test_popen_does_not_wait_for_a_process_whose_exit_code_is_set():
    with subprocess.Popen(
        [sys.executable, "-c", "input()"], stdin=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as process:
        set_exit_code(process, 7)
        assert process.wait() == 7
        process.returncode = None
