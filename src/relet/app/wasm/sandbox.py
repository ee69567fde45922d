"""Run a WebAssembly module once, with limits on its memory and on the number of instructions (fuel).

The module runs in its own thread. Meanwhile the calling thread keeps running Python code, so that it can react to a
cancellation, a timeout or Ctrl-C. It also handles the module's requests to Relet.

Relet implements some WASI calls itself: standard streams in memory, and a sleep that can be interrupted. Layouts and
error numbers follow `wasi_snapshot_preview1`. wasmtime implements all other calls.
"""

from __future__ import annotations

import io
import struct
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, NamedTuple

import wasmtime

from relet.app.wasm.compiled import BUILD_ADVICE, Program, one_line
from relet.errors import ModuleFailed
from relet.runtime.clock import SystemClock
from relet.runtime.threads import Thread

POLL_SECONDS = 0.02
TABLES = 4
TABLE_ELEMENTS = 500_000
UNMETERED = 2**63 - 1


class Limits(NamedTuple):
    """The memory and the fuel (instructions) that one run may use."""

    memory_bytes: int
    fuel: int | None


class Trapped(Exception):
    """The WebAssembly module crashed, for example on an invalid memory access, or exceeded a resource limit.

    Running it again with the same input would fail in the same way.
    """


class Memory:
    """Access to the module's memory while it calls a Python function. An out-of-bounds access raises Trapped."""

    def __init__(self, caller: wasmtime.Caller) -> None:
        memory = caller.get("memory")
        if not isinstance(memory, wasmtime.Memory):
            raise Trapped("the WebAssembly module does not export its memory, so Relet cannot exchange data with it")
        self._bytes = memoryview(memory.get_buffer_ptr(caller)).cast("B")  # pyright: ignore[reportUnknownMemberType, reportUnknownArgumentType]  # the binding's array has no item type

    def at(self, address: int, length: int) -> memoryview:
        """Return a view of `length` bytes at `address`, without copying them."""
        if address + length > len(self._bytes):
            raise Trapped("the WebAssembly module passed an address outside of its memory")
        return self._bytes[address : address + length]

    def put(self, address: int, layout: str, *values: int) -> None:
        """Write `values` at `address`, packed with the `struct` format `layout`."""
        struct.pack_into(layout, self.at(address, struct.calcsize(layout)), 0, *values)


class HostFunction(NamedTuple):
    """A Python function that a WebAssembly module can import.

    It is called with the module's `Memory`, followed by the module's arguments as unsigned integers. It returns an i32.
    """

    call: Callable[..., int]
    parameters: str = "i32 i32 i32 i32"


Imports = Mapping[tuple[str, str], HostFunction]


class Sandbox:
    """One run of a WebAssembly module, which has no access to files, the network or environment variables."""

    max_instances = 1

    def __init__(self, name: str, engine: wasmtime.Engine, program: Program, limits: Limits) -> None:
        self.name = name
        self.aborted = threading.Event()
        """Set when the module is aborted. A Python function that the module has called must then stop blocking."""
        self._limits = limits
        self._engine = engine
        self._program = program
        self._requests: SimpleQueue[Callable[[], bytes] | None] = SimpleQueue()
        self._answers: SimpleQueue[bytes | None] = SimpleQueue()
        self._status = 0
        self._error: Exception | None = None

    def run(self, imports: Imports, check: Callable[[], None]) -> int:
        """Run the WebAssembly module and return its exit status.

        The function `check` is called every 20 ms. If it raises, the module is stopped and the exception propagates.
        Also raises Trapped and ModuleFailed. In every case, the module has stopped when this method ends.
        """
        with self._engine, self._program, self._new_store() as store, self._new_linker(imports) as linker:
            thread = Thread(target=self._execute, args=(store, linker), name="relet-wasm", daemon=True)
            thread.start()
            try:
                while request := self._next_request(check):
                    self._answers.put(request())
            finally:
                self.abort()
                thread.join()
        if self._error is not None:
            raise self._error
        return self._status

    def run_in_caller_thread(self, request: Callable[[], bytes]) -> bytes:
        """Hand `request` from the module's thread to the thread that called `Sandbox.run`, and return its result.

        If `request` raises, the exception comes out of `Sandbox.run`.
        """
        self._requests.put(request)
        answer = self._answers.get()
        if answer is None:
            raise Trapped("the WebAssembly module was interrupted")
        return answer

    def abort(self, error: Exception | None = None) -> None:
        """Stop the running WebAssembly code at its next function call or loop iteration.

        If this is called more than once, the first error is kept.
        """
        self._error = self._error or error
        self.aborted.set()
        self._engine.increment_epoch()
        self._answers.put(None)

    def _next_request(self, check: Callable[[], None]) -> Callable[[], bytes] | None:
        while True:
            with suppress(Empty):
                return self._requests.get(timeout=POLL_SECONDS)
            check()

    def _new_store(self) -> wasmtime.Store:
        store = wasmtime.Store(self._engine)
        store.set_limits(self._limits.memory_bytes, TABLE_ELEMENTS, self.max_instances, tables=TABLES, memories=1)
        store.set_fuel(self._limits.fuel or UNMETERED)
        store.set_epoch_deadline(1)
        store.set_wasi(self._new_wasi())
        return store

    def _new_wasi(self) -> wasmtime.WasiConfig:
        wasi = wasmtime.WasiConfig()
        wasi.argv = [self.name]
        return wasi

    def _new_linker(self, imports: Imports, /) -> Any:
        linker = wasmtime.Linker(self._engine)
        linker.define_wasi()
        linker.allow_shadowing = True
        for (module, name), function in imports.items():
            parameters = [getattr(wasmtime.ValType, each)() for each in function.parameters.split()]
            kind = wasmtime.FuncType(parameters, [wasmtime.ValType.i32()])
            linker.define_func(module, name, kind, partial(self._host_call, function), access_caller=True)
        return linker

    def _host_call(self, function: HostFunction, caller: wasmtime.Caller, *values: int) -> int:
        try:
            if not self.aborted.is_set():
                return function.call(Memory(caller), *[value & 0xFFFF_FFFF for value in values])
        except Exception as error:  # noqa: BLE001  wasmtime's binding could raise it in another thread's run
            self.abort(error)
        return -1

    def _execute(self, store: wasmtime.Store, linker: Any) -> None:
        try:
            self._status = self._start(store, linker)
        except wasmtime.ExitTrap as ended:
            self._status = ended.code
        except (wasmtime.Trap, wasmtime.WasmtimeError) as error:
            self.abort(self._translate_error(error))
        except Exception as error:  # noqa: BLE001  raised in the caller's thread
            self.abort(error)
        finally:
            self._requests.put(None)

    def _start(self, store: wasmtime.Store, linker: Any) -> int:
        """Run the WebAssembly module in this thread, and return its exit status. If the module calls `exit`, this
        raises instead.
        """
        self._instantiate(store, linker).exports(store)["_start"](store)
        return 0

    def _instantiate(self, store: wasmtime.Store, linker: Any) -> Any:
        try:
            return linker.instantiate(store, self._program)
        except wasmtime.WasmtimeError as error:
            limit = f"It may have one memory of {self._limits.memory_bytes:,} bytes; see memory=."
            imports = (
                "Give its function a first parameter `flow: Flow`."
                if "unknown import: `relet::" in str(error)
                else BUILD_ADVICE
            )
            advice = imports if "import" in str(error) else limit
            raise ModuleFailed(f"{self.name} cannot start: {one_line(error)}. {advice}") from None

    def _translate_error(self, error: Exception) -> Exception:
        last_line = str(error).strip("\0 \n").splitlines()[-1].strip()
        _, is_trap, cause = last_line.rpartition("wasm trap: ")
        if "GC heap out of memory" in cause:
            return Trapped(f"its objects need more than {self._limits.memory_bytes:,} bytes; see memory=")
        # Tell crashes (WebAssembly traps) from other failures, such as WASI rejecting the status in exit(-1).
        # A crashed component raises an ordinary WasmtimeError, so the error's text is checked as well as its type.
        if not is_trap and not isinstance(error, wasmtime.Trap):
            return ModuleFailed(f"{self.name} failed: {cause}")
        if "fuel" in cause:
            return Trapped(f"it used up its fuel of {self._limits.fuel:,}; raise fuel= if the input is right")
        return Trapped(cause)


# ── WASI calls ──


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
                f"the WebAssembly module wrote more than {self._max_bytes:,} bytes to stdout, the limit of a result "
                "(the setting max_payload)"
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
