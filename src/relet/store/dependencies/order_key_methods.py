"""Start the next job of an order key in the cases where no previous job has just ended.

Jobs with the same order key run one at a time, in order. In this module they are called a "line", and the first of them
is its "head". An enqueue does not start a line itself. It lists the order keys of its new jobs in one row, called an
"arrival", which is processed after the commit.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import msgspec

from relet.job.textsafe import storable
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Row, Tx
from relet.store.db.script import SqlScript, run_script
from relet.store.dependencies import order_keys
from relet.store.dependencies.consequences import consequences, release_jobs
from relet.store.port.isolation import Selection

MAX_JOBS_STARTED = 2_000
"""About how many newly enqueued jobs one transaction checks for whether they are first in their order key."""


class OrderKeyMethods(StoreMethods):
    """The store methods for jobs that must run in order. See `relet.store.port.order.OrderPort`."""

    @retry_transient
    def release_line(self, job_id: bytes) -> bool:
        with self._db.write() as tx:
            is_head = bool(run_script(tx, order_keys.lock([job_id])))
            advance(tx, order_keys.leave([job_id]))
            return is_head

    @retry_transient
    def skip_dead(self, job_id: bytes, by: str, notes: str) -> bool:
        with self._db.write() as tx:
            is_dead = tx.run("dead_resolve", job_id=job_id, by=storable(by), notes=storable(notes)) > 0
            if is_dead:
                advance(tx, order_keys.leave([job_id]))
            return is_dead

    def sweep_lines(self, after: str, limit: int) -> str | None:
        with self._db.read() as tx:
            page = tx.all("order_heads", after=after, limit=limit)
            dead = run_script(tx, order_keys.continuing([head for _, head, is_dead, _ in page if is_dead]))
        stalled = [(key, head, has_ended) for key, head, _, has_ended in page if has_ended or head in dead]
        if stalled:
            self._write_batch("stalled order keys", partial(_advance_stalled, stalled))
        return page[-1][0] if len(page) == limit else None


def _advance_stalled(stalled: Sequence[Row], tx: Tx, selection: Selection) -> None:
    """Release jobs that are stuck behind a finished or dead job with the same order key.

    Jobs with the same order key run one at a time. Each row of `stalled` is (order key, id of the blocking job, whether
    that job has finished rather than died).
    """
    chosen = selection.take(stalled, "order key")
    ended = [head for _, head, has_ended in chosen if has_ended]
    dead = sorted(head for _, head, has_ended in chosen if not has_ended)
    still_dead = tx.each("parent_lock_dead", [{"parent_id": head} for head in dead])
    advance(tx, order_keys.leave([*ended, *(head for (head,) in still_dead)]))


def start_selected_lines(tx: Tx, selection: Selection) -> int:
    """Release the first newly enqueued job of each order key that `selection` allows, unless an earlier job is ahead.

    Jobs with the same order key run one at a time. Keys that are not selected are left for later. Returns the number of
    selected keys.
    """
    arrivals: dict[bytes, str] = dict(tx.all("isolated_arrivals", limit=selection.read_limit))  # type: ignore[arg-type]  # two columns
    candidates = [(key, arrival) for arrival, keys in arrivals.items() for key in _keys_or_text(keys)]
    chosen = selection.take(candidates, "order key")
    started = {key for key, _ in chosen}
    for arrival in dict.fromkeys(arrival for _, arrival in chosen):
        keys = msgspec.json.decode(arrivals[arrival], type=list[str])
        if rest := [key for key in keys if key not in started]:
            tx.run("isolated_arrival_rest", id=arrival, keys=msgspec.json.encode(rest).decode(), n=len(rest))
        else:
            tx.all("order_arrival_take", id=arrival)
    if started:
        advance(tx, order_keys.start(started))
    return len(chosen)


def _keys_or_text(keys: str) -> list[str]:
    """Decode a JSON list of order keys.

    If the JSON is invalid, the start of the text is returned as the only key. Maintenance can then single out that bad
    value, skip it, and still process the valid lists.
    """
    try:
        return list(dict.fromkeys(msgspec.json.decode(keys, type=list[str])))
    except msgspec.MsgspecError:
        return [keys[:100]]


def start_arrivals(tx: Tx, limit: int) -> int:
    """Release each newly enqueued job that has an order key and no earlier job with that key ahead of it.

    Jobs with the same order key run one at a time. Returns the number of new jobs that were checked.
    """
    taken = list[dict[str, bytes]]()
    jobs = 0
    for arrival, size in tx.all("order_arrivals", limit=limit):
        if jobs < MAX_JOBS_STARTED:
            taken.append({"id": arrival})
            jobs += size
    rows = tx.each("order_arrival_take", taken)
    advance(tx, order_keys.start(key for (keys,) in rows for key in msgspec.json.decode(keys, type=list[str])))
    return jobs


def advance(tx: Tx, steps: SqlScript[order_keys.Heads]) -> None:
    """Run `steps`, a SQL script that changes which job is first in its order key, and release the new first jobs."""
    if heads := run_script(tx, steps):
        run_script(tx, consequences(run_script(tx, release_jobs(heads))))
