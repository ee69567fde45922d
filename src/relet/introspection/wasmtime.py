"""Call wasmtime's C API where its Python binding lacks a function. `pyproject.toml` bounds its version."""

from __future__ import annotations

import ctypes

import wasmtime
from wasmtime import _bindings as c_api


def set_stdin(wasi: wasmtime.WasiConfig, data: bytes) -> None:
    """Supply the WebAssembly component's stdin from memory.

    wasmtime's Python binding can only read stdin from a file, which would put the job's decrypted arguments on disk. So
    this calls wasmtime's C API directly.
    """
    vector = c_api.wasm_byte_vec_t()
    c_api.wasm_byte_vec_new(ctypes.byref(vector), len(data), (ctypes.c_ubyte * len(data)).from_buffer_copy(data))
    c_api.wasi_config_set_stdin_bytes(wasi.ptr(), ctypes.byref(vector))
