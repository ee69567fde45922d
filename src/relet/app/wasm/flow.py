"""Run a WebAssembly module as a durable flow.

The module imports one function, `relet.call(request, length, answer, capacity) -> length`, which takes and returns
JSON. Each request calls one method of `Flow`, in the thread that runs the flow's job. If that method raises an
exception, the module is stopped. This includes the exception with which Relet suspends a flow that has to wait.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import Any

import msgspec
import wasmtime

from relet.app.tasks.flow import Flow
from relet.app.tasks.task import AnyTask, Call
from relet.app.wasm.command import ModuleCommand
from relet.app.wasm.compiled import Program
from relet.app.wasm.sandbox import SUCCESS, WASI, HostFunction, Imports, Limits, Memory, Sandbox, Timers, Trapped
from relet.codec import Codec, encode, parse_finite_number
from relet.errors import JobCancelled, JobFailed, ModuleFailed, StepFailed
from relet.formats.moment import to_at
from relet.runtime.clock import secret

MAX_MESSAGE_BYTES = 32 * 2**20
"""The size limit of one request from the WebAssembly module to Relet, and of one response."""


class _Request(msgspec.Struct, tag_field="verb", forbid_unknown_fields=True, kw_only=True):
    key: str = ""
    catch: bool = False
    """If true, the error of a failed step or child job is returned to the module. If false, it ends the flow."""


class _Call(msgspec.Struct, forbid_unknown_fields=True):
    task: str
    args: dict[str, Any] | None = None


class _Run(_Request, tag="run"):
    task: str
    args: dict[str, Any] | None = None
    undo: str | None = None


class _Step(_Run, tag="step"):
    name: str | None = None
    retry: int | None = None


class _RunAll(_Request, tag="run_all"):
    calls: dict[str, _Call]


class _Sleep(_Request, tag="sleep"):
    duration: str | float


class _SleepUntil(_Request, tag="sleep_until"):
    time: datetime


class _WaitFor(_Request, tag="wait_for"):
    event: str
    timeout: str | float | None = None


class _Now(_Request, tag="now"):
    pass


_FlowRequest = _Step | _Run | _RunAll | _Sleep | _SleepUntil | _WaitFor | _Now
_DECODER = msgspec.json.Decoder(_FlowRequest, float_hook=parse_finite_number)


class DurableCommand(ModuleCommand):
    """A WebAssembly module that implements a flow. It may call only the tasks in `tasks`."""

    # Report a crash of the module as ModuleFailed rather than Reject.
    # Reject would undo the flow's finished steps, so a mere bug could, for example, refund a payment.
    defect_error = ModuleFailed

    def __init__(self, path: Path, limits: Limits, codec: Codec, tasks: Mapping[str, AnyTask]) -> None:
        super().__init__(path, limits, codec)
        self._tasks = tasks

    def _load(self, engine: wasmtime.Engine) -> Program:
        program = super()._load(engine)
        if not isinstance(program, wasmtime.Module):
            raise ModuleFailed(
                f"{self._name} is a component (WASI 0.2), but a flow must be a WASI preview 1 module. Declare the "
                "component without the Flow parameter, and call it from a flow as a step."
            )
        return program

    def _imports(self, flow: Flow, sandbox: Sandbox, /) -> Imports:
        host = _FlowHost(flow, sandbox, self._tasks)
        return {
            **Timers(sandbox.aborted, host.clock).imports(),
            (WASI, "random_get"): HostFunction(host.random, "i32 i32"),
            ("relet", "call"): HostFunction(host.call),
        }


def random_seed() -> dict[str, str]:
    """Return a seed for the WebAssembly module's random numbers, as {"secret": seed}.

    The seed is saved with the flow. Naming it "secret" makes the dashboard and exports redact it.
    """
    return {"secret": secret(32)}


class _FlowHost:
    """The functions that one run of a module imports to call `Flow` methods, read the time and get random bytes."""

    def __init__(self, flow: Flow, sandbox: Sandbox, tasks: Mapping[str, AnyTask]) -> None:
        self._time: datetime = flow.enqueued_at
        """The time that the module sees. Only `flow.now` advances it, so that a resumed flow sees the same times."""
        self._flow = flow
        self._sandbox = sandbox
        self._tasks = tasks
        self._answer = self._seed = b""
        self._draws = itertools.count()

    def clock(self) -> int:
        return to_at(self._time, name="now")

    def random(self, memory: Memory, address: int, length: int) -> int:
        """Fill the module's buffer with random bytes.

        The seed is stored as a step of the flow, so that the module gets the same bytes again when the flow resumes.
        """
        buffer = memory.at(address, length)
        self._seed = self._seed or self._sandbox.run_in_caller_thread(
            lambda: bytes(self._flow.step(random_seed)["secret"], "utf8")
        )
        buffer[:] = hashlib.shake_256(b"%b:%d" % (self._seed, next(self._draws))).digest(length)
        return SUCCESS

    def call(self, memory: Memory, request: int, length: int, answer: int, capacity: int) -> int:
        """Handle one `relet.call` request from the WebAssembly module, and return the length of the response.

        The module provides a buffer of `capacity` bytes for the response. If the response is larger, Relet keeps it,
        and the module fetches it by sending an empty request.
        """
        if length > MAX_MESSAGE_BYTES:
            raise Trapped(f"the WebAssembly module made a request of more than {MAX_MESSAGE_BYTES:,} bytes")
        if length:
            flow_request = self._parse_request(bytes(memory.at(request, length)))
            self._answer = self._sandbox.run_in_caller_thread(lambda: self._answer_request(flow_request))
        if len(self._answer) <= capacity:
            memory.at(answer, len(self._answer))[:] = self._answer
        return len(self._answer)

    def _parse_request(self, request: bytes) -> _FlowRequest:
        try:
            return _DECODER.decode(request)
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise ModuleFailed(f"{self._sandbox.name} made an invalid request: {error}") from None

    def _answer_request(self, flow_request: _FlowRequest) -> bytes:
        try:
            answer = {"value": self._call_flow_method(flow_request)}
        except (StepFailed, JobFailed, JobCancelled) as error:
            if not flow_request.catch:
                raise
            answer = {"error": str(error), "kind": type(error).__name__}
        return encode(
            answer, f"the answer to {self._sandbox.name}", max_bytes=MAX_MESSAGE_BYTES, is_limit_fixed=True
        ).encode()

    def _call_flow_method(self, flow_request: _FlowRequest) -> Any:
        flow = self._flow
        key = flow_request.key or None
        match flow_request:
            case _Step():
                return flow.step(
                    self._build_call(flow_request),
                    key=key,
                    undo=self._undo_task(flow_request),
                    name=flow_request.name,
                    retry=flow_request.retry,
                )
            case _Run():
                return flow.run(self._build_call(flow_request), key=key, undo=self._undo_task(flow_request))
            case _RunAll():
                return flow.run_all(
                    {name: self._build_call(call) for name, call in flow_request.calls.items()}, key=key
                )
            case _Sleep(when) | _SleepUntil(when):
                return flow.sleep(when, key=key)
            case _WaitFor():
                return flow.wait_for(flow_request.event, timeout=flow_request.timeout, key=key)
            case _Now():
                self._time = flow.now(key=key)
                return self._time

    def _build_call(self, request: _Call | _Run) -> Call[Any]:
        task = self._find_task(request.task)
        args, kwargs = task._codec.decode_args(task._codec.encode_named(request.args or {}))
        return task.call(*args, **kwargs)

    def _undo_task(self, flow_request: _Run) -> AnyTask | None:
        return self._find_task(flow_request.undo) if flow_request.undo else None

    def _find_task(self, name: str) -> AnyTask:
        if name not in self._tasks:
            offered = ", ".join(self._tasks) or "none"
            raise ModuleFailed(
                f"{self._sandbox.name} asked for the task {name!r}; it may use: {offered}. Add the task to tasks= in @app.wasm."
            )
        return self._tasks[name]
