"""Collecting the exception of a trapped module must not crash the interpreter."""

import sys

from tests.app.wasm.wat import module
from tests.support import warm

PROGRAM = """
import gc, sys
from relet import App, Reject

@App("sqlite:///:memory:").wasm(sys.argv[1])
def trap() -> None: ...

for n in range(12):
    try:
        trap()
    except Reject as error:
        cycle = [error]
        cycle.append(cycle)
    if n % 2:
        gc.collect()
    if n % 3 == 0:
        cycle = None
        gc.collect()
"""


def test_garbage_collecting_a_wasm_memory_error_does_not_crash_python(tmp_path):
    path = module(tmp_path, "(call $write (i32.const 1) (i32.const -5) (i32.const 4))")
    (tmp_path / "program.py").write_text(PROGRAM)
    done = warm.run([sys.executable, tmp_path / "program.py", path], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
