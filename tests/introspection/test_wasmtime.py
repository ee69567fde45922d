"""Check what Relet assumes about the internals of wasmtime."""

import wasmtime

from relet.introspection.wasmtime import set_stdin

READS_ONE_BYTE = r"""
(module
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "\10\00\00\00\01\00\00\00") ;; one buffer, at address 16, of length 1
  (func (export "first") (result i32)
    (drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 8)))
    (i32.load8_u (i32.const 16))))
"""


def test_module_reads_its_input_from_memory():
    store = wasmtime.Store()
    wasi = wasmtime.WasiConfig()
    set_stdin(wasi, b"A")
    store.set_wasi(wasi)
    linker = wasmtime.Linker(store.engine)
    linker.define_wasi()

    instance = linker.instantiate(store, wasmtime.Module(store.engine, READS_ONE_BYTE))

    assert instance.exports(store)["first"](store) == ord("A")
