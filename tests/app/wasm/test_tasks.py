"""Test that a WebAssembly module behaves like any other task, and that its limits are enforced."""

import importlib
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import pytest
import wasmtime

from relet import App, Flow, Reject, Snooze
from relet.errors import DefinitionError, JobCancelled, JobFailed, ModuleFailed
from tests.app.wasm.wat import ECHO, SLEEP, SPIN, err, module, out, status
from tests.support.waiting import until


@dataclass
class Size:
    path: str
    width: int


def resize(path: str, width: int = 800) -> Size: ...
def anything() -> Any: ...


@pytest.fixture
def task(app, tmp_path):
    return lambda body, more="", **options: app.wasm(module(tmp_path, body, more), **options)(anything)


def test_wasm_module_receives_named_arguments_and_returns_a_typed_result(shared_url, tmp_path):
    with App(shared_url) as app:
        echo = app.wasm(module(tmp_path, err("one\r\ntw") + err("ö") + ECHO))(resize)
        with app.worker():
            job = echo.enqueue("größe.png")
            assert job.result("60s") == Size("größe.png", 800)
        assert [line.message for line in job.logs] == ["one", "twö"]


@pytest.mark.slow
def test_child_process_finds_the_wasm_file_relative_to_the_python_file_that_declares_the_task(tmp_path, monkeypatch):
    module(tmp_path, ECHO)
    (tmp_path / "wasm_in_child.py").write_text(
        f"from relet import App\napp = App('sqlite:///{tmp_path}/jobs.db')\n"
        "@app.wasm('m.wat', executor='process', memory='1M')\ndef echo(n: int) -> dict[str, int]: ..."
    )
    monkeypatch.syspath_prepend(tmp_path)
    tasks = importlib.import_module("wasm_in_child")
    with tasks.app, tasks.app.worker():
        assert tasks.echo.enqueue(3).result("60s") == {"n": 3}


@pytest.mark.parametrize(
    ("body", "runs", "error"),
    [
        (err("no such size") + status(65), 1, "rejected its input: no such size"),
        (err("panic: oops\ngoroutine 1\n") + status(2), 3, "status 2: panic: oops"),
        (status(-1), 3, "exit status"),
        (out("soon") + status(75), 3, "a duration"),
        (err("thread 'main' panicked at a.rs:\noops\nnote") + "unreachable", 1, "unreachable.*a.rs: oops"),
        ("(call $start)", 1, "call stack exhausted"),
        (SPIN, 1, "fuel of 10,000,000"),
        (out("hello"), 1, "one JSON value"),
        ("(loop $l (call $write (i32.const 1) (i32.const 0) (i32.const 65536)) (br $l))", 1, "limit of a result"),
        ("(call $write (i32.const 1) (i32.const -5) (i32.const 4))", 1, "outside of its memory"),
    ],
    ids=range(10),
)
def test_only_transient_failures_of_a_wasm_module_are_retried(task, t, body, runs, error):
    job = task(body, fuel=10**7).enqueue()
    assert t.run_until_idle(skip_ahead=True) == runs
    with pytest.raises(JobFailed, match=error):
        job.result(0)


@pytest.mark.parametrize(("stdout", "seconds"), [("", 60), ("5s\n", 5), ('"2m"', 120)])
def test_module_that_exits_with_status_75_postpones_its_job(task, stdout, seconds):
    with pytest.raises(Snooze) as raised:
        task(out(stdout) + status(75))()
    assert raised.value.delay_us == seconds * 1_000_000


def test_extra_key_in_a_wasm_result_does_not_delay_a_flow(shared_url, tmp_path):
    with App(shared_url) as app:
        measure = app.wasm(module(tmp_path, out('{"path":"a","width":1,"etag":"x"}')))(resize)

        @app.task
        def width(flow: Flow) -> int:
            return flow.run(measure.call("a")).width

        with app.worker():
            assert width.enqueue().result("60s") == 1


def test_wasm_result_of_the_wrong_type_is_rejected(app, tmp_path):
    with pytest.raises(Reject, match="width"):
        app.wasm(module(tmp_path, out('{"path":"a","width":"x"}')))(resize)("a")


@pytest.mark.slow
@pytest.mark.parametrize("body", [SPIN, SLEEP], ids=["spin", "sleep"])
def test_endless_wasm_task_stops_when_it_times_out_or_is_cancelled(app, task, body):
    endless = task(err("started\n") + body, retry=1)
    with app.worker():
        with pytest.raises(JobFailed, match="time"):
            endless.options(timeout="50ms").enqueue().result("60s")
        job = endless.enqueue()
        until(lambda: job.logs)
        job.cancel()
        with pytest.raises(JobCancelled):
            job.result("60s")
        until(lambda: "relet-wasm" not in [thread.name for thread in threading.enumerate()])


def test_module_cannot_exceed_the_limits_on_its_memory_and_wasm_tables(task):
    grow = "(loop $l (br_if $l (i32.ne (memory.grow (i32.const 1)) (i32.const -1))))"
    with pytest.raises(ModuleFailed, match=r"status 16$"):
        task(grow + status("(memory.size)"), memory=16 * 65536)()
    with pytest.raises(ModuleFailed, match="one memory"):
        task("", "(memory 1)")()
    with pytest.raises(ModuleFailed, match="cannot start"):
        task("", "(table 20000000 funcref)")()


def test_garbage_does_not_count_toward_the_wasm_memory_limit(task):
    types = "(type $bytes (array (mut i8))) (type $link (struct (field anyref) (field anyref)))"
    more = f"{types} (global $kept (mut anyref) (ref.null any)) (global $n (mut i32) (i32.const 0))"
    megabyte = "(array.new_default $bytes (i32.const 1000000))"
    count = "(global.set $n (i32.add (global.get $n) (i32.const 1)))"
    forty_times = f"(loop $l {{}} {count} (br_if $l (i32.lt_u (global.get $n) (i32.const 40))))"
    assert task(forty_times.format(f"(drop {megabyte})") + out("1"), more, memory="16M")() == 1
    keep = forty_times.format(f"(global.set $kept (struct.new $link (global.get $kept) {megabyte}))") + out("2")
    assert task(keep, more, memory="256M")() == 2
    with pytest.raises(Reject, match="memory="):
        task(keep, more, memory="16M")()


def test_wasm_module_that_uses_threads_is_refused_with_an_explanation(task):
    with pytest.raises(ModuleFailed, match="Relet turns WebAssembly threads off"):
        task("(atomic.fence)")()


def test_wasm_module_has_no_access_to_directories_or_environment_variables(task):
    wasi = '(import "wasi_snapshot_preview1" "{}" (func $f (param i32 i32) (result i32)))'
    with pytest.raises(ModuleFailed, match=r"status 8$"):  # EBADF
        task(status("(call $f (i32.const 3) (i32.const 0))"), wasi.format("fd_prestat_get"))()
    count = "(drop (call $f (i32.const 0) (i32.const 4)))" + status("(i32.load (i32.const 0))")
    assert task(count, wasi.format("environ_sizes_get"))() is None


@pytest.mark.slow
def test_crashing_wasm_run_does_not_affect_concurrent_wasm_runs(app, tmp_path):
    echo = app.wasm(module(tmp_path, ECHO))(resize)
    bad = app.wasm(module(tmp_path, "(call $write (i32.const 1) (i32.const -5) (i32.const 4))", name="b.wat"))(anything)
    with ThreadPoolExecutor(8) as pool:
        pairs = [(pool.submit(echo, "a", n), pool.submit(bad)) for n in range(40)]
    assert [(good.result().width, type(other.exception())) for good, other in pairs] == [(n, Reject) for n in range(40)]


def test_wasm_module_is_recompiled_only_if_it_changed_or_its_cache_is_damaged(task, tmp_path, cache):
    assert task(out("1"))() == 1
    (entry,) = cache.iterdir()
    written = entry.stat().st_mtime_ns
    again = task(out("1"))
    assert (again(), entry.stat().st_mtime_ns, cache.stat().st_mode & 0o777) == (1, written, 0o700)
    entry.write_bytes(b"damaged")
    assert again() == 1
    module(tmp_path, out("22"))
    assert again() == 22


@pytest.mark.parametrize("fault", ["noexec", "full disk"])
def test_wasm_module_is_compiled_only_once_even_if_the_disk_cache_is_unusable(task, monkeypatch, fault):
    def refuse(*_: object) -> None:
        raise wasmtime.WasmtimeError("not permitted") if fault == "noexec" else OSError("no space left")

    compiled: list[object] = []
    compile_module = wasmtime.Module.__init__
    monkeypatch.setattr(wasmtime.Module, "__init__", lambda *given: compiled.append(compile_module(*given)))
    monkeypatch.setattr("wasmtime.Module.deserialize_file" if fault == "noexec" else "os.fsync", refuse)
    one = task(out("1"))
    assert ([one(), one(), one()], len(compiled)) == ([1, 1, 1], 1)


def test_compiled_module_is_not_cached_in_a_world_writable_directory(task, cache):
    cache.mkdir(parents=True)
    cache.chmod(0o777)
    assert task(out("1"))() == 1
    assert list(cache.iterdir()) == []


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_wasm_text_file_with_a_byte_order_mark_or_in_utf16_is_accepted(app, tmp_path, encoding):
    path = module(tmp_path, out("1"))
    path.write_text(path.read_text(), encoding=encoding, newline="\r\n")
    assert app.wasm(path)(anything)() == 1


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (b"", "not a WebAssembly module"),
        (b"\x7fELF", "GOOS=wasip1"),
        (b"\0asm\x0d\0\1\0", "component"),
        (b"\0asm\1\0\0\0\1", "does not compile"),
        (b"\0asm\1\0\0\0", "no _start"),
    ],
)
def test_invalid_module_file_raises_clear_error(app, tmp_path, content, error):
    (tmp_path / "m.wasm").write_bytes(content)
    with pytest.raises(ModuleFailed, match=error):
        app.wasm(tmp_path / "m.wasm")(anything)()


def test_empty_wasm_text_file_raises_an_error_that_names_the_file(app, tmp_path):
    (tmp_path / "m.wat").touch()
    with pytest.raises(ModuleFailed, match=r"m\.wat"):
        app.wasm(tmp_path / "m.wat")(anything)()


def test_worker_warns_at_startup_about_a_missing_wasm_file(app, caplog):
    app.wasm("missing.wasm")(anything)
    with app.worker():
        assert "missing.wasm" in caplog.text


def test_wasm_task_can_be_enqueued_without_its_module_file_or_the_wasmtime_package(app, t, monkeypatch):
    monkeypatch.setitem(sys.modules, "wasmtime", None)
    missing = app.wasm("missing.wasm")(anything)
    missing.enqueue()
    t.assert_enqueued(missing)
    with pytest.raises(ModuleFailed, match=r"relet\[wasm\]"):
        missing()


@pytest.mark.parametrize("options", [{"fuel": 0}, {"fuel": 1e10}, {"memory": "much"}, {"memory": -1}])
def test_invalid_fuel_or_memory_limit_is_rejected_when_a_wasm_task_is_declared(app, options):
    with pytest.raises(DefinitionError, match=next(iter(options))):
        app.wasm("m.wasm", **options)
