"""Run a WebAssembly module like a command-line filter.

It reads JSON from stdin, writes JSON to stdout, logs to stderr, and reports its outcome by its exit status.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import wasmtime
from wasmtime.component import Component

from relet.app.wasm.compiled import CompiledModule, Program, new_engine
from relet.app.wasm.component import ComponentSandbox
from relet.app.wasm.sandbox import Imports, Limits, Sandbox, Trapped
from relet.app.wasm.wasi import Streams, Timers
from relet.codec import STORED_UNCHANGED, Codec
from relet.context import Context
from relet.errors import ModuleFailed, PayloadError, UsageError
from relet.formats.textsafe import clip
from relet.job.outcome import Reject, Snooze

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
