"""Check what Relet assumes about the internals of wasmtime."""

import sys
from concurrent.futures import ThreadPoolExecutor

import wasmtime

from relet.introspection.wasmtime import make_callbacks_thread_safe, set_stdin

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


def test_each_thread_calls_its_own_callback():
    def callback_of(store, number):
        return wasmtime.Func(store, wasmtime.FuncType([], [wasmtime.ValType.i32()]), lambda: number)

    def call_own(number):
        with wasmtime.Store(engine) as store:
            return [callback_of(store, number)(store) for _ in range(20)] == [number] * 20

    engine = wasmtime.Engine()
    earlier_store = wasmtime.Store(engine)
    earlier = callback_of(earlier_store, -1)
    make_callbacks_thread_safe()
    usual = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(8) as pool:
            assert all(pool.map(call_own, range(200)))
    finally:
        sys.setswitchinterval(usual)
    assert earlier(earlier_store) == -1
