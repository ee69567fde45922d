"""Name an agent's runs and steps by their position in the flow, so that a resumed flow finds their saved results.

Flows in flight depend on these names and keys, so they must not change from one release to the next.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter, defaultdict
from collections.abc import Hashable
from contextlib import suppress
from hashlib import blake2b
from typing import Any, cast
from weakref import WeakKeyDictionary

from pydantic_ai import RunContext
from pydantic_ai import durable_exec as durable
from pydantic_ai.capabilities import ModelFallback
from pydantic_core import to_jsonable_python

from relet.app.tasks.flow import AsyncFlow
from relet.errors import UsageError
from relet.job.steps import StepKey, StepRow, StepState
from relet.work.flows.journal import Journal
from relet.work.flows.recorder import Recorder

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
                _journal(flow).unreached.remove((row.name, row.key))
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
        return [row for row in rows if row.name.startswith(kind) and (row.name, row.key) in journal.unreached]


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
