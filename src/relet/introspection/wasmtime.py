"""Supply what wasmtime's Python binding lacks. `pyproject.toml` bounds its version."""

from __future__ import annotations

import ctypes
from itertools import count
from typing import Any

import wasmtime
from wasmtime import _bindings as c_api
from wasmtime._slab import Slab

_FIRST_HANDLE = 2**24
"""Lies above the handles that the application may already have got from wasmtime."""


def set_stdin(wasi: wasmtime.WasiConfig, data: bytes) -> None:
    """Supply the WebAssembly component's stdin from memory.

    wasmtime's Python binding can only read stdin from a file, which would put the job's decrypted arguments on disk. So
    this calls wasmtime's C API directly.
    """
    vector = c_api.wasm_byte_vec_t()
    c_api.wasm_byte_vec_new(ctypes.byref(vector), len(data), (ctypes.c_ubyte * len(data)).from_buffer_copy(data))
    c_api.wasi_config_set_stdin_bytes(wasi.ptr(), ctypes.byref(vector))


def make_callbacks_thread_safe() -> None:
    """Replace the table in which wasmtime 48 and 49 keep Python callbacks. This may be repeated.

    That table reuses handles without a lock, so two concurrent runs could get each other's input and output. Like that
    of wasmtime 50, the new one never reuses a handle. It needs no lock, on which a finalizer could deadlock.
    """
    trial = Slab[None]()
    first = trial.allocate(None)
    trial.deallocate(first)
    second = trial.allocate(None)
    trial.deallocate(second)
    if first != second:
        return
    slab_class: Any = Slab
    usual_get = slab_class.get
    usual_deallocate = slab_class.deallocate
    values: dict[int, object] = {}
    handles = count(_FIRST_HANDLE)

    def allocate(_slab: object, value: object) -> int:
        handle = next(handles)
        values[handle] = value
        return handle

    def get(slab: object, handle: int) -> object:
        return usual_get(slab, handle) if handle < _FIRST_HANDLE else values[handle]

    def deallocate(slab: object, handle: int) -> None:
        if handle < _FIRST_HANDLE:
            usual_deallocate(slab, handle)
        else:
            values.pop(handle, None)

    slab_class.get = get
    slab_class.deallocate = deallocate
    slab_class.allocate = allocate  # This comes last, because another thread may be using wasmtime.
