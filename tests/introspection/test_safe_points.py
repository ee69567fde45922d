"""Check which lines have a safe point, on the bytecode of this version of Python."""

import dis
import linecache
import runpy

from relet.introspection.safe_points import safe_points

SOURCE = """
def work(lock, rows, send):
    total = 0  # safe
    for row in rows():  # safe
        with lock:
            try:
                send(row)  # safe
            except OSError:
                send("error")
            pass
        if send(row):  # safe
            continue
        is_mine = lock.acquire(timeout=1)  # safe
        if is_mine:
            send("locked")
            try:
                total += 1  # safe
            finally:
                lock.release()
    with (
        lock,
        send("file"),
    ):
        return total
"""


def load(path, source):
    path.write_text(source)
    return runpy.run_path(str(path))["work"].__code__


def safe_instructions(code):
    return [instruction for instruction in dis.get_instructions(code) if instruction.offset in safe_points(code)]


def test_statements_outside_cleanup_code_are_safe(tmp_path):
    found = {one.positions.lineno for one in safe_instructions(load(tmp_path / "work.py", SOURCE))}
    assert found == {number for number, line in enumerate(SOURCE.splitlines(), 1) if line.endswith("# safe")}


def test_statement_of_several_lines_is_safe_only_before_its_call(tmp_path):
    code = load(tmp_path / "work.py", "def work(pool):\n    connection = (\n        pool.get()\n    )\n")
    assert [one.argval for one in safe_instructions(code)] == ["pool"]


def test_code_whose_file_has_changed_has_no_safe_points(tmp_path):
    code = load(tmp_path / "work.py", SOURCE)
    (tmp_path / "work.py").write_text(SOURCE.replace("with lock:", "if lock():"))
    linecache.checkcache()
    assert safe_points(code) == frozenset()


def test_code_without_its_file_has_no_safe_points(tmp_path):
    code = load(tmp_path / "work.py", SOURCE)
    (tmp_path / "work.py").unlink()
    assert safe_points(code) == frozenset()
