"""The limits on what a WebAssembly module can write to stdout and stderr, and on the memory that it can address."""

import tracemalloc
from typing import Any

import pytest

from relet import App, Reject
from relet.app.wasm.sandbox import LINE_BYTES, Streams
from relet.errors import ModuleFailed
from relet.settings import Settings
from tests.app.wasm.wat import err, module, out, status

PAGE = 65_536
FILL = "(memory.fill (i32.const 1024) (i32.const 120) (i32.const 60000))"
"""Instructions that store 60,000 times the letter x at address 1024."""


def anything() -> Any: ...


def write(fd: int, address: int, length: int) -> str:
    return f"(call $write (i32.const {fd}) (i32.const {address}) (i32.const {length}))"


def test_huge_stderr_line_does_not_pile_up_in_memory(app, tmp_path):
    task = app.wasm(module(tmp_path, FILL + write(2, 1024, 60_000) * 200))(anything)
    task()  # The first call imports wasmtime and compiles the module.
    tracemalloc.start()
    try:
        task()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4_000_000  # The module writes 12 MB.


def test_long_stderr_line_is_truncated_and_the_next_line_is_kept():
    lines: list[str] = []
    streams = Streams(b"", 1_000_000, lines.append)
    streams.write_stderr(b"x" * (LINE_BYTES + 1) + b"\n \nnext")
    streams.flush()
    assert lines == ["x" * LINE_BYTES, "next"]


def test_stdout_may_reach_the_payload_limit_but_not_exceed_it(tmp_path):
    settings = Settings.load({"url": "sqlite:///:memory:", "max_payload": 2048}, env={}, cwd=tmp_path)
    with App(settings=settings) as app:

        def string_of(length: int) -> Any:
            body = out('"') + FILL + write(1, 1024, length - 2) + out('"')
            return app.wasm(module(tmp_path, body))(anything)()

        assert string_of(2048) == "x" * 2046
        with pytest.raises(Reject, match="more than 2,048 bytes"):
            string_of(2049)


def test_wasm_write_with_an_out_of_bounds_buffer_is_rejected(app, tmp_path):
    """The last byte of the memory is still allowed."""
    store_digit = f"(i32.store8 (i32.const {PAGE - 1}) (i32.const 55))"
    assert app.wasm(module(tmp_path, store_digit + write(1, PAGE - 1, 1)))(anything)() == 7
    with pytest.raises(Reject, match="outside of its memory"):
        app.wasm(module(tmp_path, store_digit + write(1, PAGE - 1, 2)))(anything)()


@pytest.mark.parametrize(("function", "fd"), [("$fd_write", 0), ("$fd_write", 3), ("$read", 1), ("$read", 3)])
def test_reading_or_writing_an_unsupported_file_descriptor_returns_ebadf(app, tmp_path, function, fd):
    call = f"(call {function} (i32.const {fd}) (i32.const 0) (i32.const 1) (i32.const 8))"
    with pytest.raises(ModuleFailed, match=r"status 8$"):
        app.wasm(module(tmp_path, status(call)))(anything)()


@pytest.mark.parametrize("count", [0, 1025])
def test_wasi_poll_rejects_zero_or_too_many_events(app, tmp_path, count):
    call = f"(call $poll (i32.const 128) (i32.const 256) (i32.const {count}) (i32.const 8))"
    with pytest.raises(ModuleFailed, match=r"status 28$"):
        app.wasm(module(tmp_path, status(call)))(anything)()


def test_error_quotes_only_the_start_of_the_last_stderr_line(app, tmp_path):
    body = err("earlier\n") + FILL + write(2, 1024, 5_000) + status(1)
    with pytest.raises(ModuleFailed, match="status 1: xxx") as raised:
        app.wasm(module(tmp_path, body))(anything)()
    assert len(str(raised.value)) < 600
