"""Read schedules, both for display and for the transactions that create their jobs or change them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from relet.errors import UsageError
from relet.job.stored_texts import BACKFILL_PREFIX
from relet.rules.schedules.firing import ScheduleProgress
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.runtime.clock import FAR_FUTURE
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.port.page import like_pattern, page_size
from relet.store.port.rows import FiringRow, ScheduleCountsRow, ScheduleRow
from relet.store.schedules.deployed import DeployedCode

LATEST_AT = FAR_FUTURE


class ScheduleReading(StoreMethods):
    """The store methods that read schedules, and the history of the jobs that they have created or skipped."""

    def schedules(self, kind: str = "") -> list[ScheduleRow]:
        """Return all schedules, or all of one kind, sorted by name."""
        with self._db.read() as tx:
            return with_runs_and_dependencies(tx, [schedule_row_of(row) for row in tx.all("schedule_rows", kind=kind)])

    def schedule_page(self, kind: str, search: str, after: str, limit: int) -> list[ScheduleRow]:
        """Return the schedules of one kind whose name contains `search` and sorts after `after`, sorted by name.

        ASCII letters match regardless of case. An empty `kind` matches any kind.
        """
        size = page_size(limit)
        with self._db.read() as tx:
            rows = tx.all("schedule_page", kind=kind, name_like=like_pattern(search), schedule=after, limit=size)
            return with_runs_and_dependencies(tx, [schedule_row_of(row) for row in rows])

    def schedule(self, schedule: str) -> ScheduleRow | None:
        """Return the schedule with this name, or None."""
        with self._db.read() as tx:
            return read_schedule(tx, schedule)

    def schedules_unlike_code(self, limit: int) -> list[ScheduleRow]:
        """Return up to `limit` schedules that are enabled or disabled although their code says otherwise."""
        with self._db.read() as tx:
            return read_schedule_rows(tx, [name for (name,) in tx.all("schedules_unlike_code", limit=limit)])

    def schedule_counts(self) -> ScheduleCountsRow:
        """Count the schedules by status."""
        return ScheduleCountsRow(*map(int, self._read_rows("schedule_counts")[0]))

    def firings(self, schedule: str, before: int | None = None, limit: int = 50) -> list[FiringRow]:
        """Return whether each due time of a schedule before `before` got a job or was skipped, newest first."""
        older = LATEST_AT if before is None else before
        rows = self._read_rows("firing_page", schedule=schedule, older_at=older, limit=page_size(limit))
        return [FiringRow(*row) for row in rows]


def read_schedule(tx: Tx, name: str) -> ScheduleRow | None:
    """Return a schedule with its unfinished runs and unmet dependencies, or None if it does not exist."""
    rows = with_runs_and_dependencies(tx, read_schedule_rows(tx, [name]))
    return rows[0] if rows else None


def read_schedule_rows(tx: Tx, names: Iterable[str]) -> list[ScheduleRow]:
    """Read only the stored rows of these schedules. Their unfinished runs and unmet dependencies are not filled in."""
    params = [{"schedule": name} for name in names if name]
    return [schedule_row_of(row) for row in tx.each("schedule_row", params)]


def with_runs_and_dependencies(tx: Tx, rows: Sequence[ScheduleRow]) -> list[ScheduleRow]:
    """Return these schedules with their unfinished runs, unmet dependencies and dormancy filled in."""
    live: dict[str, list[bytes]] = {row.definition.name: [] for row in rows}
    running: dict[str, list[bytes]] = {name: [] for name in live}
    making_up: Counter[str] = Counter()
    for name, job_id, cause, runs in tx.each("firing_open", [{"schedule": name} for name in live]) if live else ():
        live[name].append(job_id)
        running[name] += [job_id] if runs else []
        making_up[name] += cause.startswith(BACKFILL_PREFIX)
    success_counts = read_success_counts(tx, {name for row in rows for name in row.definition.depends_on})
    return [
        row._replace(
            live=tuple(live[row.definition.name]),
            running=tuple(running[row.definition.name]),
            making_up=making_up[row.definition.name],
            unmet=unmet(row.definition, row.seen, success_counts),
        )
        for row in with_dormancy(tx, rows)
    ]


def with_dormancy(tx: Tx, rows: Sequence[ScheduleRow]) -> list[ScheduleRow]:
    """Return these schedules with the field `dormant` filled in."""
    code = DeployedCode(tx)
    return [row._replace(dormant=not row.unreadable and code.is_dormant(row.definition)) for row in rows]


def read_success_counts(tx: Tx, names: Iterable[str]) -> dict[str, int]:
    """Return the number of successful runs of each of these schedules."""
    params = [{"schedule": name} for name in sorted(names)]
    return {name: int(count) for name, count in tx.each("schedule_successes", params)} if params else {}


def unmet(schedule: Schedule, seen: Mapping[str, int], success_counts: Mapping[str, int]) -> tuple[str, ...]:
    """Return the names of the other schedules that `schedule` is still waiting for.

    For example, if "report" depends on "import", then "import" must succeed again before each new job of "report".

    - `success_counts`: how often each schedule has succeeded so far.
    - `seen`: the same counts at the time when `schedule` created its last job.
    """
    return tuple(name for name in schedule.depends_on if success_counts.get(name, 0) <= seen.get(name, 0))


def encode_seen_successes(schedule: Schedule, success_counts: Mapping[str, int]) -> str:
    """Return how often each schedule that `schedule` depends on has succeeded, as JSON such as `{"import": 7}`.

    It is saved in the schedule's row whenever the schedule creates a job, and later passed to `unmet` as `seen`.
    """
    return msgspec.json.encode(
        {name: success_counts[name] for name in schedule.depends_on if name in success_counts}
    ).decode()


def definition_of(text: str) -> Schedule:
    """Decode a stored schedule definition.

    Raises UsageError if it cannot be read, for example because a later version wrote it.
    """
    try:
        return msgspec.json.decode(text, type=Schedule)
    except msgspec.MsgspecError as error:
        raise UsageError(f"A stored schedule cannot be read. A newer version may have written it: {error}") from None


def schedule_row_of(row: Row) -> ScheduleRow:
    """Decode a row of the statement `schedule_rows`."""
    name, kind, text, *columns = row
    before, (settled, next_at, pending_at, previous_at, missed, seen), after = columns[:9], columns[9:15], columns[15:]
    progress = ScheduleProgress(settled, next_at, pending_at, previous_at, int(missed))
    unreadable = ""
    try:
        definition = definition_of(text)
    except UsageError as error:
        definition = _placeholder(name, kind)
        unreadable = str(error)
    fields = (definition, *before, progress, msgspec.json.decode(seen), *after, (), (), unreadable, 0, (), False)
    return ScheduleRow._make(fields)


def _placeholder(name: str, kind: str) -> Schedule:
    """Return a placeholder definition for a schedule whose stored definition cannot be read."""
    known = ScheduleKind(kind) if kind in set(ScheduleKind) else ScheduleKind.SCHEDULE
    return Schedule(name=name, kind=known, mode=Mode.TRIGGERED, task="")
