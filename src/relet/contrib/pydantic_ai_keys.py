"""Name an agent's runs, steps and tool calls by their position in the flow, and derive idempotency keys from that.

A resumed flow finds its saved results by these names and keys. Flows in flight depend on them, so they must not change
from one release to the next.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Generator, Hashable
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, cast
from uuid import NAMESPACE_OID, UUID, uuid5
from weakref import WeakKeyDictionary

from pydantic_ai import RunContext
from pydantic_ai import durable_exec as durable
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.durable_exec import JSON_CODEC
from pydantic_ai.messages import ModelResponse, ToolCallPart
from pydantic_ai.models import ModelRequestContext
from pydantic_core import to_jsonable_python

from relet.app.tasks.flow import AsyncFlow
from relet.context.context import KEY_OVERRIDE, Context
from relet.errors import UsageError
from relet.integrations import Integration
from relet.introspection.pydantic_ai import PYDANTIC_AI_NAMES, calling_run_id
from relet.job.steps import StepKey, StepRow, StepState
from relet.runtime.clock import Ids
from relet.store.connections.current import RUNNING
from relet.work.flows.journal import Journal
from relet.work.flows.recorder import Recorder
from relet.work.flows.tries import StepTry, fits_into_memo, save_memo, saved_memos

# ── Positions in a flow ───────────────────────────────────────────────────────────────────────────────────────────────
_MODEL_OPERATIONS = (
    durable.ModelRequestId,
    durable.ModelCompactMessagesId,
    durable.ModelCountTokensId,
    durable.ModelCancelSuspendedResponseId,
)


class Positions:
    """Numbers one agent's runs, model requests and tool calls in each flow.

    A resumed flow runs its code from the start, gets the same numbers, and so finds the saved results.
    """

    def __init__(self) -> None:
        self._counts = WeakKeyDictionary[AsyncFlow, Counter[Hashable]]()
        self._branches = WeakKeyDictionary[AsyncFlow, str]()
        self._loaded = WeakKeyDictionary[AsyncFlow, defaultdict[str, list[StepRow]]]()

    def next_run_id(self, flow: AsyncFlow, agent: str) -> str:
        """Return the id of the agent's next run in this flow.

        Raises UsageError if agents run in several concurrent asyncio tasks. When the flow resumes, those tasks could
        start in another order and get different numbers.
        """
        task = asyncio.current_task()
        branch = f"{id(task)} {task and task.get_name()}"
        if self._branches.setdefault(flow, branch) != branch:
            raise UsageError(
                f"Agent {agent!r} runs in several branches of this flow (concurrent asyncio tasks). When the flow "
                "resumes after a wait or a crash, the agent runs may start in another order and get each other's "
                "saved results. Give each run a stable id: agent.run(…, run_id=str(item.id)), or "
                "run_id=ctx.tool_call_id in a tool."
            )
        return f"{_run_id_prefix(flow)}{agent}:{self._next_number(flow, agent)}"

    def next_step(
        self, flow: AsyncFlow, operation: durable.DurableOperationId, name: str, inputs: tuple[object, ...]
    ) -> StepKey:
        """Return the name and key of the step for a model request or tool call, which pydantic-ai calls `name`."""
        position = without_round(flow, _position(operation, inputs)).removeprefix(f"{flow.job_id}:")
        if isinstance(operation, _MODEL_OPERATIONS):
            # The name says which model is asked and whether it streams. A deploy may change both.
            kind = name.removesuffix(f".{operation.model_id}").removesuffix("_stream")
            for row in self._unreached(flow, kind, position)[:-1]:
                if row.state is not StepState.FAILED or (row.name == name and _has_fallback(inputs)):
                    break
                # Another model took over after this failure, and today's agent may have none left to switch to.
                _journal(flow).replay.reach(row)
                self._next_number(flow, (row.name, position))
            name = next((row.name for row in self._unreached(flow, kind, position)), name)
        return name, f"{position}/{self._next_number(flow, (name, position))}"

    def _next_number(self, flow: AsyncFlow, key: Hashable) -> int:
        counts = self._counts.setdefault(flow, Counter())
        counts[key] += 1
        return counts[key]

    def _unreached(self, flow: AsyncFlow, kind: str, position: str) -> list[StepRow]:
        """Return the steps of earlier runs at this position that are still to be replayed, in their order."""
        journal = _journal(flow)
        if (by_position := self._loaded.get(flow)) is None:
            by_position = self._loaded[flow] = defaultdict(list)
            for row in journal.rows.values():
                by_position[row.key.rpartition("/")[0]].append(row)
        rows = by_position.get(position, ())
        return [row for row in rows if row.name.startswith(kind) and (row.name, row.key) in journal.replay.unreached]


def without_round(flow: AsyncFlow, text: str) -> str:
    """Remove the round from a default run id in `text`. A step's key has none, as each round has its own steps."""
    return text.replace(_run_id_prefix(flow), f"{flow.job_id}:", 1)


def _run_id_prefix(flow: AsyncFlow) -> str:
    """Return the start of a default run id. It names the round, because a conversation may use each id only once."""
    round_ = _journal(flow).round
    return f"{flow.job_id}:" if round_ == 1 else f"{flow.job_id}.{round_}:"


def _journal(flow: AsyncFlow) -> Journal:
    return cast("Recorder", flow._methods).journal


def runs_among(inputs: tuple[object, ...]) -> list[RunContext[Any]]:
    return [cast("RunContext[Any]", value) for value in inputs if isinstance(value, RunContext)]


def _has_fallback(inputs: tuple[object, ...]) -> bool:
    return any(isinstance(one, ModelFallback) for run in runs_among(inputs) for one in run.capabilities.values())


def _position(operation: durable.DurableOperationId, inputs: tuple[object, ...]) -> str:
    """Return the position of a model request or tool call.

    It consists of the id of the agent's run, the step number within that run, and the tool call's id. If those are
    not enough to identify the request or call, a hash of its inputs is added.
    """
    runs = runs_among(inputs)
    parts = [part for run in runs for part in (str(run.run_id), str(run.run_step))]
    details: list[object] = [run.tool_call_id for run in runs if run.tool_call_id]
    if not runs or isinstance(operation, durable.CapabilityOperationId):
        details += [value for value in inputs if not isinstance(value, RunContext)]
    return "/".join([*parts, digest(details)] if details else parts)


def describe_deps(inputs: tuple[object, ...]) -> str:
    """Return a fingerprint text of the agent's dependencies (`deps`), to detect whether they were modified.

    The text is only compared, never logged. It is built with `repr`, because serializing the dependencies could consume
    an iterator among them.
    """
    with suppress(Exception):  # `repr` runs the user's own code, which may raise anything.
        return repr([getattr(run.deps, "__dict__", None) or run.deps for run in runs_among(inputs)])
    return ""


def digest(value: object) -> str:
    jsonable = to_jsonable_python(value, bytes_mode="base64", fallback=lambda other: other.__class__.__name__)
    without_timestamps = json.loads(json.dumps(jsonable), object_hook=lambda members: {**members, "timestamp": None})
    return blake2b(json.dumps(without_timestamps, sort_keys=True).encode(), digest_size=8).hexdigest()


# ── Keys of an agent that runs inside a step ──────────────────────────────────────────────────────────────────────────
_SHARED_IN_JOB = (
    "Several tool calls of an agent have read the same idempotency key, which is the job's, so a service may ignore all "
    "but the first. Run the agent in a flow, where each call has a key of its own, or add something like the order's id."
)
_SHARED_WITHOUT_CAPABILITY = (
    "An agent that has no ReletDurability has read the idempotency key of the tool that started it. All its tool calls "
    "share that key, so a service may ignore all but the first. Add ReletDurability to that agent."
)
_CALLING_AGENT = Integration(
    "warn when an agent without ReletDurability reads the idempotency key of another agent's tool",
    requires="pydantic-ai 2.82 or newer",
    uses=PYDANTIC_AI_NAMES,
    since={"pydantic_ai": (2, 82)},
)
_UNSTABLE = (
    "The idempotency keys of agent {agent!r} may stand for other tool calls in another try of this step, because {reason}. "
    "A service may then repeat one call and ignore another. Run the agent outside the step: if a tool starts it, declare "
    "that tool with durable=False."
)


@dataclass
class _Try:
    """What the agents have done so far in one try of a step or an ordinary job."""

    default_run_ids: set[str] = field(default_factory=set[str])
    run_numbers: defaultdict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    """The numbers of the runs that were given no id, for each agent and calling tool."""
    first_key_reader: object = None
    warnings: set[str] = field(default_factory=set[str])


_TRIES = WeakKeyDictionary[Context, _Try]()
_TOOL_CALL = ContextVar[tuple[Context, str] | None]("relet_tool_call", default=None)
"""The step's context and the key of the innermost tool call."""
INNER_RUN = ContextVar["InnerRun | None"]("relet_inner_run", default=None)


def default_run_id(context: Context) -> str:
    """Return an id for a run inside a step. It is random, as the history may contain the runs of earlier tries."""
    run_id = str(UUID(bytes=Ids().job()))
    _try_of(context).default_run_ids.add(run_id)
    return run_id


class InnerRun:
    """An agent run inside a step, such as that of a delegated agent. It gives each tool call an idempotency key.

    Such an agent is tried again as a whole. A call's key depends on its position, and not on its arguments, which a
    model may word differently the next time. For a position to mean the same call in each try, every response that
    calls tools is saved before they run, and later tries get the saved responses.

    The tools themselves do run again. Skipping them would lose the writes that were rolled back with the step.
    """

    def __init__(self, step: StepTry, agent: str, ctx: RunContext[Any]) -> None:
        self.run_id = ctx.run_id
        self._step = step
        self._agent = agent
        self._calls = Counter[str]()
        self._keys: dict[str, str] = {}
        self._responses = 0
        self._is_saving = True
        self._why_unstable = ""

        # A memo's key is "<caller and agent>/<run>/<inputs>/<number of the response>".
        caller = digest([_current_key(step.context), agent])
        memos = saved_memos(step, f"{caller}/")
        earlier = {(run, inputs) for run, inputs, _ in (key.split("/") for key in memos)}
        inputs = _digest_of_inputs(ctx)
        state = _try_of(step.context)
        if ctx.run_id in state.default_run_ids:
            run = _take_number(state.run_numbers[caller], [run for run, other in earlier if other == inputs])
        else:
            run = f"id-{digest(ctx.run_id)}"
        if any(other_run == run and other_inputs != inputs for other_run, other_inputs in earlier):
            self._why_unstable = "its prompt, history or deps have changed since an earlier try"
        self._identity = f"{caller}/{run}"
        self._prefix = f"{self._identity}/{inputs}/"
        self._saved = saved_memos(step, self._prefix)

    async def respond(
        self, request: ModelRequestContext, ask_model: Callable[[ModelRequestContext], Awaitable[ModelResponse]]
    ) -> ModelResponse:
        """Return the next saved response, or else a new one.

        A response that calls no tool is not saved, so that a step which rejects the answer gets another in its next try.
        """
        if (text := self._saved.get(str(self._responses))) is not None:
            response: ModelResponse = JSON_CODEC.load(ModelResponse, json.loads(text))
        else:
            response = await ask_model(request)
            output_tools = {tool.name for tool in request.model_request_parameters.output_tools}
            if all(call.tool_name in output_tools for call in response.tool_calls):
                return response
            await self._save(json.dumps(JSON_CODEC.dump(ModelResponse, response)))
        self._responses += 1
        # The calls of one response may start in any order, so they get their keys here.
        self._keys = {call.tool_call_id: self._next_key(call) for call in response.tool_calls}
        return response

    def tool_call(self, call: ToolCallPart) -> AbstractContextManager[None]:
        """Return a block in which the step's idempotency key is that of this call."""
        key = self._keys.pop(call.tool_call_id, None) or self._next_key(call)
        warning = self._why_unstable and _UNSTABLE.format(agent=self._agent, reason=self._why_unstable)
        return tool_call(self._step.context, self.run_id, key, warning)

    def _next_key(self, call: ToolCallPart) -> str:
        self._calls[call.tool_name] += 1
        return str(uuid5(NAMESPACE_OID, f"{self._identity}/{call.tool_name}/{self._calls[call.tool_name]}"))

    async def _save(self, text: str) -> None:
        self._is_saving = self._is_saving and fits_into_memo(self._step, text)
        if not self._is_saving:
            self._why_unstable = "a response of its model exceeds max_payload"
        elif not await save_memo(self._step, f"{self._prefix}{self._responses}", text):
            self._why_unstable = "its model's responses cannot be saved at once, as in an open transaction"


@contextmanager
def tool_call(context: Context, run_id: str | None, key: str = "", warning: str = "") -> Generator[None]:
    """Run a tool call of an agent run under `key`, which is by default that of the step or job.

    The warning is logged only if the tool reads the key, as is one about a key that several calls share.
    """
    key = key or _current_key(context)

    def read_key() -> str:
        state = _try_of(context)
        state.first_key_reader = state.first_key_reader or reader
        step = RUNNING.get(None)
        if not isinstance(step, StepTry):
            message = "" if state.first_key_reader is reader else _SHARED_IN_JOB
        else:
            is_other_agent = _CALLING_AGENT.fits() and calling_run_id() not in (run_id, None)
            message = _SHARED_WITHOUT_CAPABILITY if is_other_agent else warning
        if message and message not in state.warnings:
            state.warnings.add(message)
            if isinstance(step, StepTry):
                step.warn_of_mistake("agent's idempotency key", message)
            else:
                context.log(message, level="warning")
        return key

    reader = object()
    call_token = _TOOL_CALL.set((context, key))
    override_token = KEY_OVERRIDE.set((context, read_key))
    try:
        yield
    finally:
        KEY_OVERRIDE.reset(override_token)
        _TOOL_CALL.reset(call_token)


def _try_of(context: Context) -> _Try:
    return _TRIES.setdefault(context, _Try())


def _current_key(context: Context) -> str:
    """Return the idempotency key of the calling code, without the warnings that a tool gets when it reads the key."""
    call = _TOOL_CALL.get()
    return call[1] if call is not None and call[0] is context else context.idempotency_key


def _take_number(taken: set[int], earlier_runs: list[str]) -> str:
    """Number a run that was given no id. If an earlier try had a run with the same inputs, it gets that run's number."""
    free = {int(run) for run in earlier_runs if run.isdigit()} - taken
    number = min(free, default=max(taken, default=0) + 1)
    taken.add(number)
    return str(number)


def _digest_of_inputs(ctx: RunContext[Any]) -> str:
    deps_without_addresses = re.sub(r" at 0x\w+", "", describe_deps((ctx,)))
    return digest([ctx.prompt, [message.parts for message in ctx.messages], deps_without_addresses])
