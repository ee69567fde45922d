"""Record which chain, group or chord a job belongs to, so that the dashboard can show its relatives."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from relet.contrib.celery.bridge import Bridge
from relet.errors import ReletError
from relet.job.job import NewJob
from relet.runtime.clock import DAY
from relet.store.jobs.adapters import relate_jobs

Signature = Mapping[str, Any]


def related_ids(options: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the ids of a task's group, chord body, and next and last step, given the options that send it.

    Celery's `root_id` would not do, because it also joins all the tasks that one task sends, for ever.
    """
    if not (options.get("group_id") or options.get("chord") or options.get("chain")):
        return ()
    return tuple(dict.fromkeys(str(each) for each in _ids_in_options(options) if each))


def is_member(options: Mapping[str, Any]) -> bool:
    """Return whether these options send a member of a group, or the first step of a chain that is one."""
    steps: list[Signature] = options.get("chain") or []  # The last step comes first.
    return bool(options.get("group_id") or (steps and steps[0].get("options", {}).get("group_id")))


def _ids_in_options(options: Mapping[str, Any]) -> Iterator[object]:
    yield options.get("group_id")
    steps: list[Any] = options.get("chain") or []  # The last step comes first.
    for signature in filter(None, (options.get("chord"), *steps[-1:], *steps[:1])):
        yield from _ids_in_signature(signature)


def _ids_in_signature(signature: Signature) -> Iterator[object]:
    options: Mapping[str, Any] = signature.get("options") or {}
    yield options.get("task_id")
    yield from _ids_in_options(options)
    if signature.get("subtask_type") == "chord" and (body := signature["kwargs"].get("body")):
        yield from _ids_in_signature(body)
    elif signature.get("subtask_type") == "chain":
        for last in list(signature["kwargs"]["tasks"])[-1:]:
            yield from _ids_in_signature(last)


def index_relatives(bridge: Bridge, jobs: Sequence[NewJob]) -> None:
    """Let jobs be found by their related ids, for about as long as they are kept. A send never fails for that."""
    app = bridge.app
    with suppress(ReletError):
        script = partial(relate_jobs, jobs, bridge.keep_finished_us() + DAY)
        # On SQLite, a transaction from `app.bind` now holds the write lock.
        if app.url.startswith("sqlite") and app._binding.get() and (tx := app._resolve_transaction(None)) is not None:
            app._transaction_writer.write(tx, script)
        else:
            bridge.write(script)
