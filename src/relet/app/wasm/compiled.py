"""Compile a WebAssembly module to machine code, and cache it on disk under its hash and the wasmtime version."""

from __future__ import annotations

import hashlib
import os
import platform
import shutil
import tempfile
import weakref
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from typing import NamedTuple

import wasmtime
from wasmtime.component import Component

from relet.errors import ModuleFailed, UsageError
from relet.formats.textfile import decode_text_file
from relet.introspection.wasmtime import make_callbacks_thread_safe
from relet.runtime.forksafe import ProcessLock

MAGIC = b"\0asm"
CORE_MODULE = MAGIC + b"\1\0\0\0"
BUILD_ADVICE = (
    "Build a WASI command: GOOS=wasip1 for Go, wasm32-wasip1 or wasm32-wasip2 for Rust, wasm32-wasi for C, or a "
    "component that exports wasi:cli/run."
)
RUN_INTERFACE = "wasi:cli/run@0.2.0"
"""The name of the export that starts a WebAssembly component. wasmtime matches any version 0.2.x under this name."""
KEEP_SECONDS = 30 * 86_400

Program = wasmtime.Module | Component
"""Compiled WebAssembly code: either a module (WASI preview 1) or a component (WASI 0.2)."""

make_callbacks_thread_safe()  # Every run imports this module first, and only one thread executes an import.


def new_engine() -> wasmtime.Engine:
    """Create a wasmtime engine whose runs can be interrupted, and limited to a number of instructions (fuel)."""
    config = wasmtime.Config()
    config.consume_fuel = True
    config.epoch_interruption = True
    # WebAssembly threads are off, because a module blocked in an atomic wait could not be stopped.
    config.wasm_threads = False
    config.wasm_gc = True
    config.parallel_compilation = False  # The compiler's thread pool does not survive a fork.
    return wasmtime.Engine(config)


class _Cached(NamedTuple):
    """Machine code in a cache file, or in memory if no file could be written."""

    kind: type[Program]
    code: Path | bytearray

    def load(self, engine: wasmtime.Engine) -> Program | None:
        """Return the program, or None if the file is missing, truncated, or was compiled for another processor."""
        with suppress(wasmtime.WasmtimeError, OSError):
            if not isinstance(self.code, Path):
                return self.kind.deserialize(engine, self.code)
            try:
                return self.kind.deserialize_file(engine, str(self.code))
            except wasmtime.WasmtimeError:
                # A file on a `noexec` mount cannot be mapped as code, but a copy of it in memory can.
                return self.kind.deserialize(engine, self.code.read_bytes())
        return None


class CompiledModule:
    """The machine code of a `.wasm` or `.wat` file, recompiled when the file changes. Threads may share it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._lock = ProcessLock()
        self._latest: tuple[object, _Cached] | None = None
        """The most recent compilation, as (the source file's inode, size and change time; the machine code)."""

    def load(self, engine: wasmtime.Engine) -> Program:
        """Return the compiled module or component for this engine. Raises ModuleFailed."""
        with self._lock.here():
            try:
                return self._load(engine)
            except OSError as error:
                raise ModuleFailed(
                    f"Cannot load {self.path}: {error}. Build it, and deploy it with the code."
                ) from None
            except (wasmtime.WasmtimeError, UsageError) as error:
                raise ModuleFailed(f"{self.path} does not compile: {_explain(error)}") from None

    def _load(self, engine: wasmtime.Engine) -> Program:
        stat = self.path.stat()
        state = (stat.st_ino, stat.st_size, stat.st_ctime_ns)
        if self._latest and self._latest[0] == state and (program := self._latest[1].load(engine)):
            return program
        binary = self._read_binary()
        kind = wasmtime.Module if binary.startswith(CORE_MODULE) else Component
        name = f"{hashlib.sha256(binary).hexdigest()}-{version('wasmtime')}-{platform.machine()}.cwasm"
        folder = _user_cache() or self._temporary_cache()
        cached = None if folder is None else _Cached(kind, folder / name)
        program = cached and cached.load(engine)
        if cached is None or program is None:
            program = kind(engine, binary)
            self._check_entry_point(program)
            code = program.serialize()
            cached = _Cached(kind, folder / name if folder and _save_to_cache(code, folder / name) else code)
        self._latest = (state, cached)
        return program

    def _read_binary(self) -> bytes:
        source = self.path.read_bytes()
        if source.startswith(MAGIC):
            return source
        if self.path.suffix != ".wat":
            raise ModuleFailed(f"{self.path} is not a WebAssembly module. {BUILD_ADVICE}")
        return bytes(wasmtime.wat2wasm(decode_text_file(source, self.path)))

    def _check_entry_point(self, program: Program) -> None:
        if isinstance(program, Component):
            if program.get_export_index(RUN_INTERFACE) is None:
                raise ModuleFailed(
                    f"{self.path} cannot be run. This WebAssembly component does not export wasi:cli/run 0.2, the "
                    f"entry point that Relet calls. {BUILD_ADVICE}"
                )
        elif "_start" not in {export.name for export in program.exports}:
            raise ModuleFailed(f"{self.path} exports no _start function. {BUILD_ADVICE}")

    def _temporary_cache(self) -> Path | None:
        try:
            folder = tempfile.mkdtemp(prefix="relet-wasm-")
        except OSError:
            return None
        weakref.finalize(self, shutil.rmtree, folder, ignore_errors=True)
        return Path(folder)


def _explain(error: Exception) -> str:
    reason = one_line(error)
    if "threads" in reason:
        return f"{reason}. Relet turns WebAssembly threads off, because they cannot be stopped. Build without them."
    return reason


def one_line(error: BaseException) -> str:
    """Format a wasmtime error, including its causes, as a single line."""
    return " ".join(str(error).split())


def _user_cache() -> Path | None:
    """Return the user's cache folder, or None if it is not writable or other users could put code into it."""
    try:
        folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "relet" / "wasm"
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        stat = folder.stat()
    except (OSError, RuntimeError):
        return None
    is_private = os.name != "posix" or (stat.st_uid == os.geteuid() and not stat.st_mode & 0o022)
    return folder if is_private and os.access(folder, os.W_OK) else None


def _save_to_cache(code: bytearray, entry: Path) -> bool:
    """Write a cache entry atomically, and delete entries that are older than `KEEP_SECONDS`.

    Return False if the entry cannot be written, for example on a full disk.
    """
    try:
        with tempfile.TemporaryDirectory(dir=entry.parent) as folder:
            draft = Path(folder) / entry.name
            with draft.open("wb") as file:
                file.write(code)
                file.flush()
                os.fsync(file.fileno())
            draft.replace(entry)
    except OSError:
        return False
    with suppress(OSError):  # Another process may be deleting the same entries.
        oldest = entry.stat().st_mtime - KEEP_SECONDS
        for other in entry.parent.glob("*.cwasm"):
            if other.stat().st_mtime < oldest:
                other.unlink()
    return True
