"""Test that a WASI 0.2 component runs as a task, under the same limits as a module."""

import threading
from pathlib import Path
from typing import Any

import pytest

from relet import Flow, Reject
from relet.errors import JobCancelled, JobFailed, ModuleFailed
from tests.app.wasm.wat import SPIN
from tests.support.waiting import until

COMPONENT = """(component
  (import "wasi:io/error@0.2.0" (instance $errors (export "error" (type (sub resource)))))
  (alias export $errors "error" (type $error))
  (import "wasi:io/poll@0.2.0" (instance $poll
    (export "pollable" (type $p (sub resource)))
    (export "[method]pollable.block" (func (param "self" (borrow $p))))))
  (alias export $poll "pollable" (type $pollable))
  (import "wasi:clocks/monotonic-clock@0.2.0" (instance $clock
    (export "pollable" (type $p (eq $pollable)))
    (export "subscribe-duration" (func (param "when" u64) (result (own $p))))))
  (import "wasi:io/streams@0.2.0" (instance $streams
    (export "error" (type $e (eq $error)))
    (export "pollable" (type $p (eq $pollable)))
    (export "input-stream" (type $in (sub resource)))
    (export "output-stream" (type $out (sub resource)))
    (type $variant (variant (case "last-operation-failed" (own $e)) (case "closed")))
    (export "stream-error" (type $failed (eq $variant)))
    (export "[method]input-stream.subscribe" (func (param "self" (borrow $in)) (result (own $p))))
    (export "[method]input-stream.blocking-read"
      (func (param "self" (borrow $in)) (param "len" u64) (result (result (list u8) (error $failed)))))
    (export "[method]output-stream.blocking-write-and-flush"
      (func (param "self" (borrow $out)) (param "contents" (list u8)) (result (result (error $failed)))))))
  (alias export $streams "input-stream" (type $input))
  (alias export $streams "output-stream" (type $output))
  (import "wasi:cli/stdin@0.2.0" (instance $stdin
    (export "input-stream" (type $s (eq $input))) (export "get-stdin" (func (result (own $s))))))
  (import "wasi:cli/stdout@0.2.0" (instance $stdout
    (export "output-stream" (type $s (eq $output))) (export "get-stdout" (func (result (own $s))))))
  (import "wasi:cli/stderr@0.2.0" (instance $stderr
    (export "output-stream" (type $s (eq $output))) (export "get-stderr" (func (result (own $s))))))
  (import "wasi:cli/exit@0.2.12" (instance $exit (export "exit-with-code" (func (param "status-code" u8)))))

  (core module $Libc
    (memory (export "memory") 1)
    (data (i32.const 64) "started\\n")
    (func (export "realloc") (param i32 i32 i32 i32) (result i32) (i32.const 1024)))
  (core instance $libc (instantiate $Libc))
  (alias core export $libc "memory" (core memory $memory))
  (alias core export $libc "realloc" (core func $realloc))
  (core func $block (canon lower (func $poll "[method]pollable.block")))
  (core func $timer (canon lower (func $clock "subscribe-duration")))
  (core func $subscribe (canon lower (func $streams "[method]input-stream.subscribe")))
  (core func $read
    (canon lower (func $streams "[method]input-stream.blocking-read") (memory $memory) (realloc $realloc)))
  (core func $write (canon lower (func $streams "[method]output-stream.blocking-write-and-flush") (memory $memory)))
  (core func $in (canon lower (func $stdin "get-stdin")))
  (core func $out (canon lower (func $stdout "get-stdout")))
  (core func $err (canon lower (func $stderr "get-stderr")))
  (core func $quit (canon lower (func $exit "exit-with-code")))
  (core module $Main
    (import "libc" "memory" (memory 1))
    (import "wasi" "block" (func $block (param i32)))
    (import "wasi" "timer" (func $timer (param i64) (result i32)))
    (import "wasi" "subscribe" (func $subscribe (param i32) (result i32)))
    (import "wasi" "read" (func $read (param i32 i64 i32)))
    (import "wasi" "write" (func $write (param i32 i32 i32 i32)))
    (import "wasi" "stdin" (func $stdin (result i32)))
    (import "wasi" "stdout" (func $stdout (result i32)))
    (import "wasi" "stderr" (func $stderr (result i32)))
    (import "wasi" "exit" (func $exit (param i32)))
    (func (export "run") (result i32)
      (call $write (call $stderr) (i32.const 64) (i32.const 8) (i32.const 16))
      BODY
      (i32.const 0)))
  (core instance $main (instantiate $Main
    (with "libc" (instance $libc))
    (with "wasi" (instance
      (export "block" (func $block)) (export "timer" (func $timer)) (export "subscribe" (func $subscribe))
      (export "read" (func $read)) (export "write" (func $write)) (export "exit" (func $quit))
      (export "stdin" (func $in)) (export "stdout" (func $out)) (export "stderr" (func $err))))))
  (func $run (result (result)) (canon lift (core func $main "run")))
  (instance $command (export "run" (func $run)))
  (export "wasi:cli/run@0.2.3" (instance $command)))
"""
ECHO = """(call $block (call $subscribe (call $stdin)))
  (call $block (call $timer (i64.const 1000000)))
  (call $read (call $stdin) (i64.const 4096) (i32.const 0))
  (call $write (call $stdout) (i32.load (i32.const 4)) (i32.load (i32.const 8)) (i32.const 16))"""
SLEEP = "(call $block (call $timer (i64.const -1)))"
FLOOD = "(loop $l (call $write (call $stdout) (i32.const 0) (i32.const 4096) (i32.const 16)) (br $l))"
GROW = "(loop $l (br_if $l (i32.ne (memory.grow (i32.const 1)) (i32.const -1)))) (call $exit (memory.size))"


def anything(text: str = "") -> Any: ...


def component(folder: Path, body: str) -> Path:
    path = folder / "c.wat"
    path.write_text(COMPONENT.replace("BODY", body))
    return path


def test_wasm_component_receives_arguments_and_produces_a_result_and_log_lines(app, t, tmp_path):
    job = app.wasm(component(tmp_path, ECHO))(anything).enqueue("größe")
    t.run_until_idle()
    assert (job.result(0), [line.message for line in job.logs]) == ({"text": "größe"}, ["started"])


@pytest.mark.parametrize(
    ("body", "error", "message"),
    [
        ("(return (i32.const 1))", ModuleFailed, "status 1: started"),
        ("(call $exit (i32.const 65))", Reject, "rejected its input"),
        ("unreachable", Reject, "unreachable"),
        (SPIN, Reject, "fuel of 10,000,000"),
        (FLOOD, Reject, "limit of a result"),
        (GROW, ModuleFailed, "status 16:"),
        ("(loop $l (drop (call $timer (i64.const 0))) (br $l))", Reject, "pollables"),
    ],
    ids=["error", "exit", "trap", "fuel", "output", "memory", "pollables"],
)
def test_wasm_component_raises_an_error_when_it_fails_or_exceeds_a_limit(
    app, tmp_path, monkeypatch, body, error, message
):
    monkeypatch.setattr("relet.app.wasm.command.MAX_POLLABLES", 50)
    with pytest.raises(error, match=message):
        app.wasm(component(tmp_path, body), fuel=10**7, memory=16 * 65536)(anything)()


@pytest.mark.slow
@pytest.mark.parametrize("body", [SPIN, SLEEP], ids=["spin", "sleep"])
def test_running_wasm_component_is_stopped_by_a_timeout_or_a_cancel(app, tmp_path, body):
    endless = app.wasm(component(tmp_path, body), retry=1)(anything)
    with app.worker():
        with pytest.raises(JobFailed, match="time"):
            endless.options(timeout="50ms").enqueue().result("60s")
        job = endless.enqueue()
        until(lambda: job.logs)
        job.cancel()
        with pytest.raises(JobCancelled):
            job.result("60s")
        until(lambda: "relet-wasm" not in [thread.name for thread in threading.enumerate()])


def test_wasm_component_cannot_be_used_as_a_flow(app, t, tmp_path):
    def durable(flow: Flow) -> None: ...

    job = app.wasm(component(tmp_path, ""), retry=1)(durable).enqueue()
    t.run_until_idle()
    assert "must be a WASI preview 1 module" in job.info().error
