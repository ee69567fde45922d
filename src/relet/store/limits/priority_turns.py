"""Give lower priorities an occasional turn among the jobs that wait for a keyed limit.

Each key of a limit counts the jobs that it admits ahead of a lower priority. For every `OVERTAKES_PER_TURN` of them, the
job that has waited longest among the lower priorities moves to the front.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from relet.rules.limits.keyed_limits import (
    OVERTAKES_PER_TURN,
    TURN_HEAD_START_US,
    Candidate,
    GateKey,
    KeyedLimit,
    level_starts,
)
from relet.store.db.script import SqlScript, SqlStep


def count_overtakes(admitted: Sequence[Candidate], gates: Mapping[GateKey, KeyedLimit]) -> SqlScript[None]:
    """Count the admitted jobs that have overtaken a lower priority, and give out the turns that are due.

    The caller has locked `gates`, and has already removed the admitted jobs from `waiting`.
    """
    ranks: defaultdict[GateKey, list[int]] = defaultdict(list)
    for candidate in admitted:
        for name, key, _ in candidate.asked:
            if gates[name, key].head is not None:
                ranks[name, key].append(candidate.rank)
    keys = [{"limit_name": name, "key": key} for name, key in sorted(ranks)]
    for name, key, last_rank, counted in (yield SqlStep("gate_last_rank", keys, fetch=True)):
        if overtaking := [rank for rank in ranks[name, key] if rank < last_rank]:
            turns, overtakes = divmod(counted + len(overtaking), OVERTAKES_PER_TURN)
            yield SqlStep("gate_overtakes_set", [{"limit_name": name, "key": key, "n": overtakes}])
            if turns:
                gate = gates[name, key]
                yield from _move_to_front(gate, level_starts(max(overtaking), last_rank, gate.now), turns)


def _move_to_front(gate: KeyedLimit, levels: Sequence[int], count: int) -> SqlScript[None]:
    """Move the `count` jobs to the front that have waited longest among the levels that begin at these positions."""
    key = {"limit_name": gate.key[0], "key": gate.key[1]}
    rows = yield SqlStep("gate_level_front", [key | {"place": start, "most": count} for start in levels], fetch=True)
    since = {job_id: waiting_since for waiting_since, job_id in sorted(set(rows))[:count]}
    locked = yield SqlStep("gate_waiter_lock", [{"job_id": job_id} for job_id in sorted(since)], fetch=True)
    moved = [key | {"job_id": job_id, "line_place": since[job_id] - TURN_HEAD_START_US} for (job_id,) in locked]
    yield SqlStep("gate_waiter_set", moved)
    gate.more = True  # The new first job may fit where the previous one did not.
