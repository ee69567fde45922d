"""The transactions that advance lines apart from the end of a job."""

from __future__ import annotations

import msgspec

from relet.job.textsafe import storable
from relet.store.dependencies import lines
from relet.store.dependencies.consequences import consequences, let_go
from relet.store.engine.contention import Verbs, repeated
from relet.store.engine.link import Tx
from relet.store.engine.script import Steps, drive

STARTED = 2_000
"""About so many new jobs have their lines started in one transaction."""


class OrderVerbs(Verbs):
    """See `relet.store.port.order.OrderPort`."""

    @repeated
    def release_line(self, job_id: bytes) -> bool:
        with self._link.write() as tx:
            is_head = bool(drive(tx, lines.lock([job_id])))
            advance(tx, lines.leave([job_id]))
            return is_head

    @repeated
    def skip_dead(self, job_id: bytes, by: str, notes: str) -> bool:
        with self._link.write() as tx:
            is_dead = tx.run("dead_resolve", job_id=job_id, by=storable(by), notes=storable(notes)) > 0
            if is_dead:
                advance(tx, lines.leave([job_id]))
            return is_dead

    def sweep_lines(self, after: str, limit: int) -> str | None:
        with self._link.read() as tx:
            page = tx.all("order_heads", after=after, limit=limit)
            dead = drive(tx, lines.continuing([head for _, head, is_dead, _ in page if is_dead]))
        ended = [head for _, head, _, has_ended in page if has_ended]
        if dead or ended:
            with self._link.write() as tx:
                still_dead = tx.each("tie_dead", [{"parent_id": head} for head in sorted(dead)])
                advance(tx, lines.leave([*ended, *(head for (head,) in still_dead)]))
        return page[-1][0] if len(page) == limit else None


def start_arrivals(tx: Tx, limit: int) -> int:
    """Start the lines of jobs that were committed; returns how many jobs these were."""
    taken, jobs = list[dict[str, bytes]](), 0
    for arrival, size in tx.all("order_arrivals", limit=limit):
        if jobs < STARTED:
            taken.append({"id": arrival})
            jobs += size
    rows = tx.each("order_arrival_take", taken)
    advance(tx, lines.start(key for (keys,) in rows for key in msgspec.json.decode(keys, type=list[str])))
    return jobs


def advance(tx: Tx, steps: Steps[lines.Heads]) -> None:
    """Run a script of `lines`, and let go of the heads that it leaves."""
    if heads := drive(tx, steps):
        drive(tx, consequences(drive(tx, let_go(heads))))
