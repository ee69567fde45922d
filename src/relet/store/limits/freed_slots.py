"""Slots that jobs have left: most go straight to the next in line, with nothing to decide. Scripts without I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from relet.job.keyed_limits import GateKey, weight
from relet.job.limits import STEPS, Rate, decode_rates
from relet.store.engine.link import Row
from relet.store.engine.script import Step, Steps
from relet.store.limits.ready import make_ready


class FreedSlot(NamedTuple):
    """A slot that is free."""

    key: GateKey
    units: int
    started_at: int | None


def hand_over(left: Sequence[bytes]) -> Steps[tuple[set[bytes], dict[GateKey, int]]]:
    """Free the slots of those of these jobs that have just one. The first in line take them, if they need nothing else.

    Returns the jobs whose slots are free, and their gates at which more has to be decided, with how many have left each. All
    their gates are held."""
    rows = yield Step("slot_vacate", [{"job_id": job_id} for job_id in left], fetch=True)
    if not rows:
        return set(), {}
    if rated := [row for row in rows if row[4] is not None]:
        rates = {name: decode_rates(text) for name, text in {(row[0], row[4]) for row in rated}}
        slots = [FreedSlot((name, key), units, started_at) for name, key, _, units, _, _, started_at in rated]
        yield from keep_tallies(slots, rates, rated[0][5])
    freed = Counter([row[:2] for row in rows])
    gates = [{"limit_name": name, "key": key, "most": count} for (name, key), count in freed.items()]
    first = yield Step("gate_refill", gates, fetch=True)
    unfilled = {(name, key): freed[name, key] for name, key, _, _, fits in first if not fits}
    if taken := [
        {"limit_name": name, "key": key, "job_id": job_id, "units": 1, "epoch": epoch}
        for name, key, job_id, epoch, _ in first
        if (name, key) not in unfilled
    ]:
        yield Step("slot_take", taken)
        yield from make_ready([job_id for name, key, job_id, *_ in first if (name, key) not in unfilled])
    return {row[2] for row in rows}, unfilled


def keep_tallies(slots: Sequence[FreedSlot], rates: Mapping[str, Sequence[Rate]], now: int) -> Steps[None]:
    """What has started counts on in its windows when its slot is gone."""
    units: Counter[Row] = Counter()
    for (name, key), weighs, started_at in slots:
        for rate in rates[name]:
            if started_at is not None and now - started_at <= 2 * rate.window_us:
                units[name, key, rate.window_us, rate.step(started_at)] += weight(rate, weighs)
    if not units:
        return
    names = ("limit_name", "key", "window_us", "step")
    rows = [dict(zip(names, of, strict=True)) | {"units": units[of]} for of in sorted(units)]
    kept = yield Step("tally_keep", rows, fetch=True)
    if windows := sorted({row[:3] for row in kept if row[4] == units[row[:4]]}):  # a new step pushes old ones out
        spans = [(now * STEPS // window_us) for _, _, window_us in windows]
        yield Step(
            "tally_old",
            [
                dict(zip(names, of, strict=False)) | {"first_step": step - STEPS, "last_step": step + STEPS}
                for of, step in zip(windows, spans, strict=True)
            ],
        )
