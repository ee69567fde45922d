"""Start the first job of an order key, after an enqueue or when the key's jobs are stuck.

Jobs with the same order key, such as `account:7`, form a "line" and run one at a time. The first job is the "head".
When a job ends, it normally starts the next one without this module.

An enqueue does not start the head. It only writes an "arrival", which is a row that lists the order keys of the new
jobs. This module processes that row after the commit.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import msgspec

from relet.formats.textsafe import storable
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Row, Tx
from relet.store.db.script import SqlScript, run_script
from relet.store.dependencies import order_keys
from relet.store.dependencies.consequences import consequences, release_jobs
from relet.store.port.isolation import Selection

MAX_JOBS_STARTED = 2_000
"""Roughly how many newly enqueued jobs with an order key one transaction handles.

Jobs with the same order key run one at a time. The transaction unblocks each job that is the first with its key.
"""


class OrderKeyMethods(StoreMethods):
    """Store methods for order keys. Jobs with the same order key run one at a time, in the order of their commits.

    Only the first of them is ever scheduled, ready or running. Method names call the jobs of one key a "line".
    """

    @retry_transient
    def release_line(self, job_id: bytes) -> bool:
        """Unblock the jobs that must run in order after this job. The job itself is left unchanged.

        Returns False if the job is not the first among the jobs with its order key.
        """
        with self._db.write() as tx:
            is_head = bool(run_script(tx, order_keys.lock([job_id])))
            advance(tx, order_keys.leave([job_id]))
            return is_head

    @retry_transient
    def skip_dead(self, job_id: bytes, by: str, notes: str) -> bool:
        """Resolve a dead letter, and unblock the jobs that must run in order after it. Returns False if it is not dead."""
        with self._db.write() as tx:
            is_dead = tx.run("dead_resolve", job_id=job_id, by=storable(by), notes=storable(notes)) > 0
            if is_dead:
                advance(tx, order_keys.leave([job_id]))
            return is_dead

    def sweep_lines(self, after: str, limit: int) -> str | None:
        """Unblock jobs that are stuck waiting for an earlier job that has already finished.

        Jobs with the same order key run one after another. The next one can get stuck if an older version of Relet, or
        the application's own transaction, finished the previous one.

        One call checks up to `limit` order keys, starting after the key `after`. Returns the key to continue from, or
        None at the end.
        """
        with self._db.read() as tx:
            page = tx.all("order_heads", after=after, limit=limit)
            dead = run_script(tx, order_keys.continuing([head for _, head, is_dead, _ in page if is_dead]))
        stalled = [(key, head, has_ended) for key, head, _, has_ended in page if has_ended or head in dead]
        if stalled:
            self._write_batch("stalled order keys", partial(_advance_stalled, stalled))
        return page[-1][0] if len(page) == limit else None


def _advance_stalled(stalled: Sequence[Row], tx: Tx, selection: Selection) -> None:
    """Repair order keys that are stuck: their first job has ended, but the next job was never unblocked.

    Jobs with the same order key run one at a time. Each row of `stalled` is (order key, id of its first job,
    has_ended). If `has_ended` is false, the first job is a dead letter whose options let the later jobs continue.
    """
    chosen = selection.take(stalled, "order key")
    ended = [head for _, head, has_ended in chosen if has_ended]
    dead = sorted(head for _, head, has_ended in chosen if not has_ended)
    still_dead = tx.each("parent_lock_dead", [{"parent_id": head} for head in dead])
    advance(tx, order_keys.leave([*ended, *(head for (head,) in still_dead)]))


def start_selected_lines(tx: Tx, selection: Selection) -> int:
    """Unblock new jobs that have no earlier job with the same order key to wait for.

    Jobs with the same order key run one at a time. `selection` chooses which keys to process, and can skip keys that
    cause errors. Return the number of keys processed.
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
    """Decode a JSON list of order keys (values of the job option `order`).

    If the JSON is corrupt, return its first 100 characters as a dummy key instead of raising. The caller can then skip
    it like any other key that causes errors, and go on with other jobs.
    """
    try:
        return list(dict.fromkeys(msgspec.json.decode(keys, type=list[str])))
    except msgspec.MsgspecError:
        return [keys[:100]]


def start_arrivals(tx: Tx, limit: int) -> int:
    """Unblock each newly enqueued job that is the first with its `order` key.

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
    """Unblock the jobs whose turn has come, among jobs that share an order key and so run one at a time.

    `steps` is a generator of SQL statements that returns those jobs, for example `order_keys.leave(ended_job_ids)`.
    """
    if heads := run_script(tx, steps):
        run_script(tx, consequences(run_script(tx, release_jobs(heads))))
