"""Run a WebAssembly module or component like a command-line filter.

It reads JSON from stdin, writes JSON to stdout, logs to stderr, and reports its outcome by its exit status.

A component (WASI 0.2) has the same resource limits as an ordinary module.
"""

from __future__ import annotations

import errno
import itertools
import re
import threading
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any

import wasmtime
from wasmtime.component import Component, Linker, ResourceAny, ResourceHost, ResourceType

from relet.app.wasm.compiled import RUN_INTERFACE, CompiledModule, Program, new_engine
from relet.app.wasm.sandbox import Imports, Limits, Sandbox, Streams, Timers, Trapped
from relet.codec import STORED_UNCHANGED, Codec
from relet.context import Context
from relet.errors import ModuleFailed, PayloadError, UsageError
from relet.formats.textsafe import clip
from relet.introspection.wasmtime import set_stdin
from relet.job.outcome import Reject, Snooze
from relet.runtime.clock import SystemClock

EXIT_BAD_INPUT = 65
EXIT_RUN_LATER = 75
"""The exit status with which a WebAssembly module asks to be run again later (EX_TEMPFAIL in sysexits.h).

To reject its input instead, a module exits with `EXIT_BAD_INPUT` (EX_DATAERR).
"""
DEFAULT_DELAY = "1m"

_PANIC = re.compile(r"panic: |fatal error: |thread .* panicked at |memory allocation of ")


class _StderrLog:
    """Forwards the module's stderr to the job's log, and keeps the line that best explains a failure."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self.reason = ""

    def line(self, text: str) -> None:
        self._ctx.log(text)
        # Keep a Rust panic message as the failure reason, because the lines after it are only its stack trace.
        if not _PANIC.match(self.reason):
            self.reason = clip(text, 500)
        elif self.reason.endswith(":"):  # Rust prints the panic's location first, and its message on the next line.
            self.reason = clip(f"{self.reason} {text}", 500)

    def explain(self, summary: str) -> str:
        return f"{summary}: {self.reason}" if self.reason else summary


class ModuleCommand:
    """A WebAssembly module that implements a task. It is safe to share between threads."""

    defect_error: type[Exception] = Reject
    """The exception to raise if the module crashes (a WebAssembly trap) or its output is not a valid result."""

    def __init__(self, path: Path, limits: Limits, codec: Codec) -> None:
        self._name = path.name
        self._compiled = CompiledModule(path)
        self._limits = limits
        self._codec = codec

    def compile(self) -> None:
        """Compile the module now, unless its machine code is cached. Raises ModuleFailed."""
        self._load(new_engine())

    def run(self, ctx: Context, arguments: str) -> Any:
        """Run the module with the JSON `arguments` on stdin, and return its decoded result.

        Raises ModuleFailed, Reject, Snooze and Cancel.
        """
        log = _StderrLog(ctx)
        streams = Streams(f"{arguments}\n".encode(), self._codec.max_bytes, log.line)
        try:
            status = self._execute(ctx, streams)
        except Trapped as trap:
            raise self.defect_error(log.explain(f"{self._name} trapped ({trap})")) from None
        if status == 0:
            return self._decode_result(streams.stdout)
        if status == EXIT_BAD_INPUT:
            raise Reject(log.explain(f"{self._name} rejected its input"))
        if status == EXIT_RUN_LATER:
            raise self._snooze(streams.stdout, log)
        raise ModuleFailed(log.explain(f"{self._name} exited with status {status}"))

    def _execute(self, ctx: Context, streams: Streams) -> int:
        engine = new_engine()
        program = self._load(engine)
        try:
            if isinstance(program, Component):
                return ComponentSandbox(self._name, engine, program, self._limits, streams).run(
                    {}, ctx.raise_if_cancelled
                )
            sandbox = Sandbox(self._name, engine, program, self._limits)
            return sandbox.run({**streams.imports(), **self._imports(ctx, sandbox)}, ctx.raise_if_cancelled)
        finally:
            streams.flush()

    def _load(self, engine: wasmtime.Engine) -> Program:
        return self._compiled.load(engine)

    def _imports(self, _ctx: Any, sandbox: Sandbox, /) -> Imports:
        return Timers(sandbox.aborted).imports()

    def _decode_result(self, stdout: bytearray) -> Any:
        try:
            return self._codec.decode_result(stdout.decode("utf-8-sig").strip() or "null", is_new=True)
        except (PayloadError, UnicodeDecodeError) as error:
            decode_error = str(error).removesuffix(STORED_UNCHANGED).rstrip(". ")
            raise self.defect_error(
                f"The output of the WebAssembly module is not a valid result. {self._name} must write one JSON value "
                f"to stdout, and send its logs to stderr. {decode_error}."
            ) from None

    def _snooze(self, stdout: bytearray, log: _StderrLog) -> Exception:
        delay = stdout.decode(errors="replace").strip().strip('"') or DEFAULT_DELAY
        try:
            return Snooze(delay, log.explain(f"{self._name} asked to run later"))
        except UsageError:
            return ModuleFailed(
                f"{self._name} exited with status {EXIT_RUN_LATER}; stdout must then be empty or a duration such as 30s."
            )


# ── Components (WASI 0.2) ──


MAX_POLLABLES = 10_000
_POLLABLE = 1
"""The id under which Relet registers its own implementation of the WASI type `pollable` with wasmtime."""
_ALWAYS_READY = {
    "io/streams": ("input-stream", "output-stream"),
    "sockets/tcp": ("tcp-socket",),
    "sockets/udp": ("udp-socket", "incoming-datagram-stream", "outgoing-datagram-stream"),
    "sockets/ip-name-lookup": ("resolve-address-stream",),
}
"""The WASI resource types that are always ready for I/O, keyed by the name of their WASI interface.

A WebAssembly component never has to wait for them, because Relet keeps streams in memory and denies all socket access.
"""


class ComponentSandbox(Sandbox):
    """One run of a WebAssembly component, which has no access to files, the network or environment variables.

    wasmtime implements all WASI interfaces except those for waiting. Its own `poll` function would block the thread, so
    a job's timeout or cancellation could not interrupt it. Relet therefore implements `pollable`, WASI's object to wait
    on, and every function that creates or waits for one.
    """

    # One WebAssembly component consists of many modules that share one memory, so allow many module instances.
    max_instances = 1_000

    def __init__(
        self, name: str, engine: wasmtime.Engine, component: Component, limits: Limits, streams: Streams
    ) -> None:
        super().__init__(name, engine, component, limits)
        self._streams = streams
        self._pollables = _Pollables(self.aborted)

    def _new_wasi(self) -> wasmtime.WasiConfig:
        wasi = super()._new_wasi()
        set_stdin(wasi, self._streams.stdin.getvalue())
        wasi.stdout_custom = partial(self._write, self._streams.write_stdout)
        wasi.stderr_custom = partial(self._write, self._streams.write_stderr)
        return wasi

    def _write(self, write: Callable[[bytes], None], data: bytes) -> int:
        try:
            if not self.aborted.is_set():
                write(data)
                return len(data)
        except Exception as error:  # noqa: BLE001  raised in the caller's thread
            self.abort(error)
        return -errno.EIO

    def _new_linker(self, _imports: object, /) -> Linker:
        linker = Linker(self._engine)
        linker.add_wasip2()
        linker.allow_shadowing = True
        pollables = self._pollables
        with linker.root() as root:
            for interface, functions in pollables.functions().items():
                with root.add_instance(f"wasi:{interface}@{_wasi_version()}") as instance:
                    if interface == "io/poll":
                        instance.add_resource("pollable", ResourceType.host(_POLLABLE), pollables.drop)
                    for name, function in functions.items():
                        instance.add_func(name, partial(self._call_host, function))
        return linker

    def _call_host(self, function: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return function(*arguments)
        except Exception as error:  # noqa: BLE001  raised in the caller's thread
            self.abort(error)
        # Raise WasmtimeError, because wasmtime would keep any other exception in a global variable.
        raise wasmtime.WasmtimeError("the WebAssembly component was stopped, because its job was aborted")

    def _start(self, store: wasmtime.Store, linker: Any) -> int:
        instance = self._instantiate(store, linker)
        index = instance.get_export_index(store, "run", instance.get_export_index(store, RUN_INTERFACE))
        run = index and instance.get_func(store, index)
        if run is None:
            raise ModuleFailed(
                f"The WebAssembly component {self.name} cannot start: its entry point, the interface wasi:cli/run, has "
                "no function named run. Rebuild it as a WASI command."
            )
        return 0 if run(store).tag == "ok" else 1


class _Pollables:
    """The timers that a component can wait for, which WASI calls pollables. Each is a monotonic-clock deadline."""

    def __init__(self, aborted: threading.Event) -> None:
        self._aborted = aborted
        self._steady = SystemClock().steady
        self._ready_ns: dict[int, int] = {}
        self._numbers = itertools.count()

    def functions(self) -> dict[str, dict[str, Callable[..., Any]]]:
        """Return Relet's replacements for wasmtime's WASI polling functions, by interface and name.

        Each takes the wasmtime store as its first argument.
        """
        return {
            "io/poll": {
                "poll": self._poll,
                "[method]pollable.block": self._block,
                "[method]pollable.ready": lambda store, pollable: self._time_of(store, pollable) <= self._now_ns(),  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]  wasmtime's values are untyped
            },
            "clocks/monotonic-clock": {
                "now": self._now_ns,
                "subscribe-instant": self._new,
                "subscribe-duration": self._new_after,
            },
            **{
                interface: {f"[method]{resource}.subscribe": self._new_ready for resource in resources}
                for interface, resources in _ALWAYS_READY.items()
            },
        }

    def drop(self, _store: object, number: int) -> None:
        self._ready_ns.pop(number, None)

    def _now_ns(self, _store: object = None) -> int:
        return 1000 * self._steady()

    def _new(self, _store: object, ready_ns: int) -> ResourceHost:
        if len(self._ready_ns) >= MAX_POLLABLES:
            raise Trapped(
                f"the WebAssembly component has more than {MAX_POLLABLES:,} pollables (timers and streams) open at once"
            )
        number = next(self._numbers) % 2**32
        self._ready_ns[number] = ready_ns
        return ResourceHost.own(number, _POLLABLE)

    def _new_after(self, store: object, duration_ns: int) -> ResourceHost:
        return self._new(store, self._now_ns() + duration_ns)

    def _new_ready(self, store: wasmtime.StoreContext, borrowed: ResourceAny) -> ResourceHost:
        borrowed.drop(store)
        return self._new(store, 0)

    def _time_of(self, store: wasmtime.StoreContext, borrowed: ResourceAny) -> int:
        return self._ready_ns[borrowed.to_host(store).rep]

    def _block(self, store: wasmtime.StoreContext, pollable: ResourceAny) -> None:
        self._poll(store, [pollable])

    def _poll(self, store: wasmtime.StoreContext, pollables: list[ResourceAny]) -> list[int]:
        if not 0 < len(pollables) <= MAX_POLLABLES:
            raise Trapped(
                f"the WebAssembly component tried to wait for {len(pollables):,} timers and streams (pollables) at "
                f"once, but the number must be from 1 to {MAX_POLLABLES:,}"
            )
        times = [self._time_of(store, pollable) for pollable in pollables]
        first = min(times)
        while (now := self._now_ns()) < first:
            if self._aborted.wait(min((first - now) / 1e9, threading.TIMEOUT_MAX / 2)):
                raise Trapped("the WebAssembly component was interrupted")
        return [position for position, ready_ns in enumerate(times) if ready_ns <= now]


@cache
def _wasi_version() -> str:
    """Return the exact version of wasmtime's WASI 0.2 interfaces, such as "0.2.12".

    Relet needs the version to override wasmtime's functions, but wasmtime does not report it. So this tries to define
    `poll` under each version. wasmtime refuses under its own version, where that function already exists.
    """
    with new_engine() as engine, Linker(engine) as linker:
        linker.add_wasip2()
        for version in (f"0.2.{patch}" for patch in range(100)):
            try:
                with linker.root() as root, root.add_instance(f"wasi:io/poll@{version}") as instance:
                    instance.add_func("poll", print)
            except wasmtime.WasmtimeError:
                return version
    raise ModuleFailed("This version of wasmtime cannot run WASI 0.2 components. Next: pip install 'wasmtime==51.*'")
