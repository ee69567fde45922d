"""The WASI calls that Relet implements itself: standard streams in memory, and a sleep that can be interrupted.

Layouts and error numbers follow `wasi_snapshot_preview1`. wasmtime implements all other calls.
"""

from __future__ import annotations

import io
import struct
import threading
from collections.abc import Callable
from typing import NamedTuple

from relet.app.wasm.sandbox import HostFunction, Imports, Memory, Trapped
from relet.runtime.clock import SystemClock

WASI = "wasi_snapshot_preview1"
SUCCESS = 0
BADF = 8
INVAL = 28
STDIN = 0
STDOUT = 1
STDERR = 2
REALTIME = 0
CLOCK_EVENT = 0
ABSOLUTE = 1
MAX_VECTORS = 1024
LINE_BYTES = 16_384
SUBSCRIPTION = struct.Struct("<QB7xI4xQ8xH6x")
EVENT = struct.Struct("<Q2xB5xQ8x")


class Streams:
    """The stdin, stdout and stderr of one run of a module. They are held in memory and never touch the disk."""

    def __init__(self, stdin: bytes, max_bytes: int, on_line: Callable[[str], None]) -> None:
        self.stdout = bytearray()
        self.stdin = io.BytesIO(stdin)
        self._max_bytes = max_bytes
        self._on_line = on_line
        self._line = b""

    def imports(self) -> Imports:
        """Return the host functions `fd_read` and `fd_write`, for the module to import."""
        return {(WASI, "fd_read"): HostFunction(self._read), (WASI, "fd_write"): HostFunction(self._write)}

    def flush(self) -> None:
        """Pass on the last line of stderr if it did not end with a newline."""
        self.write_stderr(b"\n")

    def _read(self, memory: Memory, fd: int, vectors: int, count: int, out: int) -> int:
        if fd != STDIN:
            return BADF
        memory.put(out, "<I", sum(map(self.stdin.readinto, _buffers(memory, vectors, count))))
        return SUCCESS

    def _write(self, memory: Memory, fd: int, vectors: int, count: int, out: int) -> int:
        if fd not in (STDOUT, STDERR):
            return BADF
        data = bytearray()
        # Accepting only part of a large write limits the time and memory that one call can use.
        for buffer in _buffers(memory, vectors, count):
            data += buffer[: self._max_bytes + 1 - len(data)]
        (self.write_stdout if fd == STDOUT else self.write_stderr)(bytes(data))
        memory.put(out, "<I", len(data))
        return SUCCESS

    def write_stdout(self, data: bytes) -> None:
        """Append the module's output to the buffer that holds the job's result. Raises Trapped if it becomes too large."""
        self.stdout += data
        if len(self.stdout) > self._max_bytes:
            raise Trapped(
                f"the WebAssembly module wrote more than {self._max_bytes:,} bytes to stdout, the limit of a result"
            )

    def write_stderr(self, data: bytes) -> None:
        """Buffer the module's stderr output, and forward each complete line to the log."""
        *lines, self._line = [line[:LINE_BYTES] for line in (self._line + data).split(b"\n")]
        for line in filter(bytes.strip, lines):
            self._on_line(line.decode(errors="replace").rstrip())


def _buffers(memory: Memory, vectors: int, count: int) -> list[memoryview]:
    # Copy the list of buffer addresses to `bytes`, because a traceback could keep a memoryview of it in use.
    # CPython crashes if it garbage-collects a memoryview that is still in use.
    table = bytes(memory.at(vectors, 8 * min(count, MAX_VECTORS)))
    return [memory.at(*each) for each in struct.iter_unpack("<II", table)]


class _Subscription(NamedTuple):
    userdata: int
    kind: int
    clock: int
    timeout_ns: int
    flags: int


class Timers:
    """The clocks that one run of a module sees, and its interruptible sleep."""

    def __init__(self, aborted: threading.Event, now: Callable[[], int] | None = None) -> None:
        """Create the WebAssembly module's clocks. `now`, if given, replaces the wall clock and returns microseconds."""
        clock = SystemClock()
        self._aborted = aborted
        self._now = now or clock.now
        self._steady = clock.steady

    def imports(self) -> Imports:
        """Return the host functions `clock_time_get` and `poll_oneoff`, for the module to import."""
        return {
            (WASI, "clock_time_get"): HostFunction(self._time, "i32 i64 i32"),
            (WASI, "poll_oneoff"): HostFunction(self._poll),
        }

    def _time(self, memory: Memory, clock: int, _precision: int, out: int) -> int:
        memory.put(out, "<Q", self._now_ns(clock))
        return SUCCESS

    def _now_ns(self, clock: int) -> int:
        return 1000 * (self._now() if clock == REALTIME else self._steady())

    def _poll(self, memory: Memory, subscriptions: int, events: int, count: int, out: int) -> int:
        if not 0 < count <= MAX_VECTORS:
            return INVAL
        raw = SUBSCRIPTION.iter_unpack(bytes(memory.at(subscriptions, count * SUBSCRIPTION.size)))
        waits = {each: self._wait_ns(each) for each in map(_Subscription._make, raw)}
        shortest = min(waits.values())
        self._aborted.wait(min(shortest / 1e9, threading.TIMEOUT_MAX / 2))
        ready = [each for each, wait in waits.items() if wait == shortest]
        for n, each in enumerate(ready):
            memory.put(events + n * EVENT.size, EVENT.format, each.userdata, each.kind, 1)
        memory.put(out, "<I", len(ready))
        return SUCCESS

    def _wait_ns(self, subscription: _Subscription) -> int:
        # Only timers need a wait. The module's stdin and stdout are in memory, so they are always ready.
        if subscription.kind != CLOCK_EVENT:
            return 0
        return max(
            0, subscription.timeout_ns - (self._now_ns(subscription.clock) if subscription.flags & ABSOLUTE else 0)
        )
