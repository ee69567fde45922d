"""Connect newly enqueued jobs to the jobs that they depend on (their parents) and to their order keys.

An enqueue only inserts the new job and its dependencies. After the commit, this module "resolves" the job by looking up
each parent:

- An unfinished parent gets a flag, so that it updates its children when it ends.
- A finished parent's outcome is copied to the dependency's row in the table `edge`.

An enqueue does not wait for this work to reach the disk. If a crash undoes it, the job is unresolved again, and a worker
repeats it. This module also repairs broken dependencies.

Jobs with the same order key, such as `account:7`, form a "line" and run one at a time. The first job is the "head". An
enqueue does not start the head. It only writes an "arrival", which is a row that lists the order keys of the new jobs.
This module processes that row after the commit, and also starts the head of a line that is stuck. When a job ends, it
normally starts the next one without this module.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import msgspec

from relet.errors import Contended
from relet.formats.ids import id_text
from relet.formats.textsafe import storable
from relet.job.job import Flag
from relet.job.state import State
from relet.runtime.clock import jitter, pause
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import DbConnection, Row, SqlScript, SqlStep, Tx, run_script
from relet.store.dependencies import order_keys
from relet.store.dependencies.consequences import (
    GONE,
    MAX_CHILDREN_NOTIFIED,
    Moved,
    apply_ended_edges,
    batch_outcome,
    close_batches,
    consequences,
    lock_children,
    notify_children,
    record_outcomes,
    release_jobs,
)
from relet.store.dependencies.deferred_ends import BATCH_NOTES, SCHEDULE_NOTES, update_schedule
from relet.store.dependencies.next_runs import lock_unless_busy, serialize_next_runs
from relet.store.dependencies.stored_keys import base_key
from relet.store.limits.keyed_limits import free_marked
from relet.store.port.isolation import Selection
from relet.store.port.values import ReadyPosition, VerifyResult

PARENT_SEARCHES = 3
"""How many times to look for a parent job before leaving it for later.

Each job state has its own table, so a search can miss a job that changes its state meanwhile.
"""

RETRY_DELAYS_US = (5_000, 25_000)
"""The delays between attempts to link a new job to the jobs that it depends on.

An attempt fails if another transaction has locked those jobs. If all attempts fail, a worker makes the link later, in
the background.
"""

MAX_AWAITED_VISITS = 200
"""The most jobs to examine when searching a job's direct and indirect dependencies for jobs that are ready to run."""

_MARK_STATEMENTS = ("parent_mark_running", "parent_mark_waiting", "parent_mark_scheduled", "parent_mark_ready")


# ── Dependencies ──


class _ResolveResult(NamedTuple):
    """The result of one transaction that resolves new jobs."""

    found: int
    busy_parents: set[bytes]
    has_late_jobs: bool
    has_marked_slots: bool
    has_arrivals: bool


class DependencyMethods(StoreMethods):
    """The store methods that resolve and repair dependencies, shared by all database engines."""

    def resolve_dependencies(self, limit: int) -> int:
        """Link up to `limit` newly enqueued jobs to the jobs that they depend on. Return how many were processed.

        If a dependency has already finished, the new job may become ready or be cancelled now. Enqueueing normally does
        this work itself, but skips it inside the application's own transaction.
        """
        found, busy = self._resolve_once(limit)
        for wait_us in RETRY_DELAYS_US:
            if not busy:
                break
            pause(jitter().uniform(wait_us / 2, wait_us))
            _, busy = self._resolve_once(limit)
        return found

    def _resolve_once(self, limit: int) -> tuple[int, bool]:
        attempts = self._write_batch("new waiting jobs", self._resolve_selected, limit)
        busy = set[bytes]().union(*(result.busy_parents for result in attempts))
        # Each update below gets its own transaction, so that its row locks are released before the next update starts.
        if not attempts or attempts[-1].has_marked_slots:
            self._write_batch("slots to free", _free_marked_slots, limit)
        arrived = self._start_order_keys(limit) if not attempts or attempts[-1].has_arrivals else 0
        if busy:
            # Ignore a lock conflict, because a later dependency check tries this update again.
            with suppress(Contended):
                self._write_batch("retried parents", partial(_bring_forward, sorted(busy)))
        found = sum(result.found for result in attempts)
        return min(limit, max(found, arrived)), bool(busy) or any(result.has_late_jobs for result in attempts)

    def _resolve_selected(self, tx: Tx, selection: Selection) -> _ResolveResult:
        self._relax_durability(tx)
        return _resolve_new_jobs(tx, selection)

    def _start_order_keys(self, limit: int) -> int:
        def by_order_key() -> int:
            return sum(self._write_batch("new order keys", start_selected_lines, limit))

        return self.isolation.with_fallback("new order keys", partial(self._start_arrivals, limit), by_order_key)

    def _start_arrivals(self, limit: int) -> int:
        with self._db.write() as tx:
            self._relax_durability(tx)
            return start_arrivals(tx, limit)

    def continue_fan_out(self) -> bool:
        """Update the next chunk of jobs that were waiting for a job or batch that has now finished.

        A job or batch with very many dependent jobs needs several calls. This also catches up on the jobs, batches and
        schedules that were passed over because of an application's transaction. Returns False if there is nothing that
        can be updated now.
        """
        with self._db.read() as tx:
            notes = tx.all("deferred_keys")
            parents = tx.all("fan_out_parents")
        progress: list[bool] = []
        for (key,) in notes:
            progress += self._write_batch(key, partial(_apply_notes, key))
        for (parent,) in parents:
            notify = partial(_notify_selected_children, parent)
            if any(self._write_batch(f"children of {id_text(parent)}", notify, MAX_CHILDREN_NOTIFIED)):
                return True
        return any(progress)

    def verify_waiting(self, after: bytes, limit: int) -> VerifyResult:
        """Repair jobs that are in the state `waiting` although they no longer have anything to wait for.

        One call checks the next `limit` waiting jobs after the id `after`.
        """
        with self._db.read() as tx:
            page = tx.all("repair_waiting_page", past=after, limit=limit)
            if not page:
                return VerifyResult((), None)
            last: bytes = page[0][0]
            inconsistent = [job_id for (job_id,) in tx.all("repair_find_stuck", past=after, least=last)]
        repaired = (
            self._write_batch("waiting jobs to repair", partial(_repair_waiting, inconsistent)) if inconsistent else []
        )
        return VerifyResult(tuple(job_id for batch in repaired for job_id in batch), last)

    def verify_batch(self, after: bytes) -> VerifyResult:
        """Check the job counts of the next unfinished batch after the id `after`, and repair them if they are wrong."""
        rows = self._read_rows("repair_next_batch", past=after)
        if not rows:
            return VerifyResult((), None)
        batch: bytes = rows[0][0]
        was_wrong = self._write_batch(f"batch {id_text(batch)}", lambda tx, _selection: _recount_batch(tx, batch))
        return VerifyResult((batch,) if any(was_wrong) else (), batch)

    def ready_prerequisites(self, job_ids: Sequence[bytes]) -> list[ReadyPosition]:
        """Return the ready jobs that must run before these jobs or batches can finish, with their queue positions.

        That includes the given jobs themselves and everything that they wait for. If there are very many, only some are
        returned.
        """
        ready: list[ReadyPosition] = []
        seen = set(job_ids)
        to_visit = deque(job_ids)
        with self._db.read() as tx:
            for _ in range(MAX_AWAITED_VISITS):
                if not to_visit:
                    break
                job_id = to_visit.popleft()
                positions = tx.all("awaited_position", job_id=job_id)
                ready += [ReadyPosition(job_id, *row) for row in positions]
                parents = [] if positions else [parent for (parent,) in tx.all("awaited_parents", job_id=job_id)]
                to_visit += [parent for parent in parents if parent not in seen]
                seen.update(parents)
        return ready


def _resolve_new_jobs(tx: Tx, selection: Selection) -> _ResolveResult:
    new_jobs = selection.take(tx.all("resolve_pending", limit=selection.read_limit), "job")
    busy, late = _resolve_jobs(tx, [job_id for job_id, _ in new_jobs]) if new_jobs else (set[bytes](), set[bytes]())
    has_marked_slots = bool(tx.all("slots_marked", limit=1))
    has_arrivals = bool(tx.all("order_arrivals", limit=1))
    return _ResolveResult(len(new_jobs), busy, bool(late), has_marked_slots, has_arrivals)


def _free_marked_slots(tx: Tx, selection: Selection) -> None:
    if marked := selection.take(tx.all("slots_marked", limit=selection.read_limit), "job", lambda slot: slot[2]):
        run_script(tx, free_marked(marked))


def _bring_forward(parents: Sequence[bytes], tx: Tx, selection: Selection) -> None:
    advance(tx, order_keys.bring_forward(selection.take(parents, "job")))


def _repair_waiting(job_ids: Sequence[bytes], tx: Tx, selection: Selection) -> list[bytes]:
    selected = selection.take(sorted(job_ids), "job")
    if selected:
        _, busy = run_script(tx, lock_unless_busy(selected))
        selected = [job_id for job_id in selected if job_id not in busy]
        tx.many("repair_edge_count", [{"job_id": job_id} for job_id in selected])
        _resolve_jobs(tx, selected)
    return selected


def notify_remaining_children(db: DbConnection, parents: Iterable[bytes]) -> None:
    """Finish updating the jobs that depend on the ended jobs in `parents`, or on their batches.

    When a job ends, its dependent jobs are updated in chunks, so some may not have been updated yet. Call this before
    retrying or deleting the ended job.
    """
    with db.read() as tx:
        unfinished = tx.each("fan_out_exists", [{"parent_id": parent} for parent in parents])
    for (parent,) in sorted(set(unfinished)):
        while True:
            with db.write() as tx:
                cursors = tx.all("fan_out_lock", parent_id=parent)
                if not cursors:
                    break
                busy = _notify_chunk(tx, cursors[0], Selection(MAX_CHILDREN_NOTIFIED)).busy
            if busy:
                _wait_for_child(db, min(busy))


def _wait_for_child(db: DbConnection, child: bytes) -> None:
    """Wait for a child's lock while holding no other, which a worker might need. Only PostgreSQL has such locks."""
    with db.write() as tx:
        run_script(tx, lock_children([child]))


def _notify_selected_children(parent: bytes, tx: Tx, selection: Selection) -> bool:
    """Tell the next jobs that depend on `parent` that it has ended. Return whether that has made progress.

    `selection` leaves out any job whose update keeps failing, so that one bad job does not block the rest.
    """
    cursors = tx.all("fan_out_try_lock", parent_id=parent)
    return bool(cursors) and _notify_chunk(tx, cursors[0], selection).has_progressed


class _ChunkResult(NamedTuple):
    has_progressed: bool
    busy: set[bytes]


def _notify_chunk(tx: Tx, cursor: Row, selection: Selection) -> _ChunkResult:
    """Tell the next chunk of jobs how their parent has ended. `cursor` is the parent's locked row of `crowd`."""
    parent, outcome, past = cursor
    busy: set[bytes] = set()
    read_chunk = partial(tx.all, "fan_out_children", parent_id=parent, outcome=outcome, limit=selection.read_limit)
    while True:
        rows = read_chunk(past=past)
        children = [child for (child,) in selection.take(rows, "job")]
        flags, newly_busy = run_script(tx, lock_unless_busy(children))
        busy |= newly_busy
        if not children or len(newly_busy) < len(children):
            break
        past = children[-1]
    # If any job was left out, do not move past this chunk, so that a later call reads that job again.
    is_complete = selection.took_all and not busy
    if is_complete and len(rows) < selection.read_limit:
        tx.run("fan_out_delete", parent_id=parent)
    elif is_complete:
        tx.run("fan_out_advance", parent_id=parent, past=children[-1])
    edges = run_script(tx, record_outcomes((child, parent, outcome) for child in children if child not in busy))
    run_script(tx, consequences(run_script(tx, apply_ended_edges(edges, flags))))
    return _ChunkResult(is_complete or read_chunk(past=past) != rows, busy)


def _apply_notes(key: str, tx: Tx, _selection: Selection) -> bool:
    """Update the schedule or batch whose notes have this key. Return False if that has to be tried again."""
    if key.startswith(SCHEDULE_NOTES):
        return run_script(tx, update_schedule(key.removeprefix(SCHEDULE_NOTES)))
    batch = bytes.fromhex(key.removeprefix(BATCH_NOTES))
    exists = _for_each_parent(tx, "parent_lock_batch", [batch])
    if not (tx.all("deferred_take", key=key) and exists):
        return True
    # Count the members instead of the notes, so that a count that is already correct stays correct.
    ((live, _, _, counted),) = tx.all("repair_count_members", batch_id=batch)
    replaced = counted - live
    tx.all("batch_count", batch_id=batch, done=replaced, succeeded=0, dead=0, cancelled=replaced)
    closed = run_script(tx, close_batches([batch]))
    run_script(tx, consequences(run_script(tx, notify_children(closed, () if closed else [batch]))))
    return not tx.all("adapter_key_exists", key=key)


def _resolve_jobs(tx: Tx, untold: Sequence[bytes]) -> tuple[set[bytes], set[bytes]]:
    """Link the new jobs in `untold` to their parents, which are the jobs that they depend on.

    Some jobs cannot be linked yet, and are left for a later call. The result tells why, as two sets of ids:

    - Busy parents, whose children were skipped. A parent is busy if another transaction has locked it, or if it was
      retried and is stuck behind another job with its order key.
    - New jobs that were skipped because they may have gained another parent during this call.
    """
    edges = _open_edges(tx, untold)
    parents = {parent for _, parent in edges}
    outcomes, busy = mark_parents(tx, parents)
    busy.update(run_script(tx, order_keys.overtaken(parents - outcomes.keys())))
    blocked = {child for child, parent in edges if parent in busy}
    flags = run_script(tx, lock_children(set(untold) - blocked, "resolve_lock"))
    may_gain_edges = [job_id for job_id in sorted(flags) if flags[job_id] & (Flag.UNIQUE | Flag.FIRED)]
    changed = _with_new_edges(tx, may_gain_edges, edges)
    ended = [(child, parent, outcomes[parent]) for child, parent in edges if parent in outcomes]
    run_script(tx, _finish_resolving({job_id: flags[job_id] for job_id in flags if job_id not in changed}, ended))
    return busy, changed


def _open_edges(tx: Tx, job_ids: Sequence[bytes]) -> list[Row]:
    return tx.each("resolve_open_edges", [{"job_id": job_id} for job_id in job_ids])


def _with_new_edges(tx: Tx, job_ids: Sequence[bytes], known_edges: Sequence[Row]) -> set[bytes]:
    """Return the jobs that may have more dependencies than the caller has read into `known_edges`.

    A job with a unique key can gain a dependency in three ways:

    - Another transaction has just merged a duplicate into the job, together with the duplicate's dependencies.
    - Another job has the same unique key. This function then makes the job wait for it.
    - Another job with that key is not committed yet. The job must wait for it too, but that can only be saved later.

    A run of a schedule gains one if another transaction has just made it wait for another run.

    The caller must have locked the jobs, or a concurrent transaction could count a dependency twice.
    """
    if not job_ids:
        return set()
    merged = {child for child, _ in set(_open_edges(tx, job_ids)).difference(known_edges)}
    keys = tx.each("unique_key_of", [{"job_id": job_id} for job_id in job_ids])
    contested = {job_id for job_id, task, key in keys if _has_uncommitted_duplicate(tx, job_id, task, key)}
    return merged | contested | run_script(tx, serialize_next_runs(keys))


def _has_uncommitted_duplicate(tx: Tx, job_id: bytes, task: str, key: str) -> bool:
    """Return whether another transaction is enqueuing a job with the same unique key, and has not committed yet.

    Two jobs with one unique key must not run at the same time. A query cannot see an uncommitted job, so this checks
    whether inserting the key would block. For example:

    1. Job A is running. One transaction enqueues job B (`job_id`) with the same key, to run after A.
    2. A finishes before B is committed, so the key looks free.
    3. A second transaction takes the key for job C. B must now wait for C.

    That takes a transaction with an old snapshot.
    """
    params = {"task": task, "key": base_key(key)}
    if key == params["key"] or tx.all("unique_holder", **params):
        return False
    unused_id = job_id[::-1]
    return tx.would_block("unique_probe", id=unused_id, **params)


def _finish_resolving(flags: dict[bytes, int], ended: Sequence[tuple[bytes, bytes, str]]) -> SqlScript[None]:
    """Finish the dependency check of newly enqueued jobs, and unblock the jobs that have nothing to wait for.

    - `flags`: maps the id of each new job to its `Flag` bits. The caller must have locked these jobs.
    - `ended`: the outcomes to save for parents that have already ended, as (new job id, parent id, outcome).
    """
    # Mark the jobs as checked first, and unblock them second.
    # Unblocking can find that a job must still wait for a duplicate, and then asks for another check.
    # In the opposite order, the mark would overwrite that request.
    rows = [{"job_id": job_id} for job_id in sorted(flags)]
    edge_counts = yield SqlStep("resolve_done", rows, fetch=True)
    edges = yield from record_outcomes(end for end in ended if end[0] in flags)
    moves: list[Moved] = yield from apply_ended_edges(edges, flags)
    # `apply_ended_edges` has handled the jobs with an ended parent. Unblock the others if they wait for nothing.
    resolved = {child for child, *_ in edges}
    free = [job_id for job_id, count in edge_counts if count <= 0 and job_id not in resolved]
    moves += yield from release_jobs({job_id: flags[job_id] for job_id in free})
    yield from consequences(moves)


def mark_parents(tx: Tx, parents: set[bytes]) -> tuple[dict[bytes, str], set[bytes]]:
    """Set a flag on each of these parent jobs, so that it updates its dependent jobs when it ends.

    Returns the outcomes of the parents that have already ended, and the ids of the parents that were skipped.

    A parent is skipped if another transaction has locked it. Waiting for that lock could deadlock, because the other
    transaction may need a parent that this one has locked. The wait could also be long, if the lock is the
    application's.

    A batch can be a parent too, and is never skipped. Waiting for it is safe, because batch locks are brief and this
    transaction has no other locks yet.

    Each job state has its own table, and a parent may change state during the search. The tables are therefore read one
    by one, in the order in which jobs pass through them.
    """
    batches = _for_each_parent(tx, "parent_lock_batch", parents)
    outcomes: dict[bytes, str] = {
        batch: batch_outcome(dead, given_up) for batch, has_ended, dead, given_up in batches if has_ended
    }
    remaining = parents - {batch for batch, *_ in batches}
    for _ in range(PARENT_SEARCHES):
        for name in _MARK_STATEMENTS:
            remaining -= {job_id for (job_id,) in _for_each_parent(tx, name, remaining)}
        outcomes |= dict(_for_each_parent(tx, "parent_outcome", remaining))  # type: ignore[arg-type]  # two columns
        remaining -= outcomes.keys()
        outcomes |= {job_id: State.DEAD.value for (job_id,) in _for_each_parent(tx, "parent_lock_dead", remaining)}
        remaining -= outcomes.keys()
        gone = remaining - {job_id for (job_id,) in _for_each_parent(tx, "parent_exists", remaining)}
        outcomes |= dict.fromkeys(gone, GONE)
        remaining -= gone
        if not remaining:
            break
    return outcomes, remaining


def _for_each_parent(tx: Tx, name: str, parents: Iterable[bytes]) -> list[Row]:
    rows = [{"parent_id": parent} for parent in sorted(parents)]
    return tx.each(name, rows) if rows else []


def _recount_batch(tx: Tx, batch: bytes) -> bool:
    """Recount the jobs of an open batch and correct its counters. Return False if the counters were right."""
    if not tx.all("repair_lock_batch", batch_id=batch):
        return False
    live, dead, cancelled, counted = tx.all("repair_count_members", batch_id=batch)[0]
    if (live == counted and live > 0) or tx.all("adapter_key_exists", key=BATCH_NOTES + batch.hex()):
        return False
    tx.run("repair_batch_counts", batch_id=batch, done=live, dead=dead, cancelled=cancelled)
    if closed := run_script(tx, close_batches([batch])):
        run_script(tx, consequences(run_script(tx, notify_children(closed))))
    return True


# ── Order keys ──


MAX_JOBS_STARTED = 2_000
"""Roughly how many newly enqueued jobs with an order key one transaction handles."""


class OrderKeyMethods(StoreMethods):
    """Store methods for order keys. Jobs with the same order key run one at a time, in the order of their commits.

    Only the first of them is ever scheduled, ready or running. Method names call the jobs of one key a "line".
    """

    @retry_transient
    def release_line(self, job_id: bytes) -> bool:
        """Unblock the jobs in line behind this job, which is left unchanged. Return False if it is not the head."""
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
        """Unblock the lines that are stuck behind a head that has already finished.

        That can happen if the application's own transaction finished the head. One call checks up to `limit` order keys
        after the key `after`. Returns the key to continue from, or None at the end.
        """
        with self._db.read() as tx:
            page = tx.all("order_heads", after=after, limit=limit)
            dead = run_script(tx, order_keys.continuing([head for _, head, is_dead, _ in page if is_dead]))
        stalled = [(key, head, has_ended) for key, head, _, has_ended in page if has_ended or head in dead]
        if stalled:
            self._write_batch("stalled order keys", partial(_advance_stalled, stalled))
        return page[-1][0] if len(page) == limit else None


def _advance_stalled(stalled: Sequence[Row], tx: Tx, selection: Selection) -> None:
    """Repair the lines whose head has ended without unblocking the next job.

    Each row of `stalled` is (order key, head's id, has_ended). If `has_ended` is false, the head is a dead letter whose
    options let the later jobs continue.
    """
    chosen = selection.take(stalled, "order key")
    ended = [head for _, head, has_ended in chosen if has_ended]
    dead = sorted(head for _, head, has_ended in chosen if not has_ended)
    still_dead = tx.each("parent_lock_dead", [{"parent_id": head} for head in dead])
    advance(tx, order_keys.leave([*ended, *(head for (head,) in still_dead)]))


def start_selected_lines(tx: Tx, selection: Selection) -> int:
    """Unblock the new heads of the lines that `selection` allows. Return the number of keys processed."""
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
    """Unblock each newly enqueued job that is the head of its line. Return the number of new jobs that were checked."""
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
    """Run `steps`, such as `order_keys.leave(ended_job_ids)`, and unblock the new heads that it returns."""
    if heads := run_script(tx, steps):
        run_script(tx, consequences(run_script(tx, release_jobs(heads))))
