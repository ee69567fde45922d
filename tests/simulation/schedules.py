"""A schedule in the simulation. Each of its due times must produce exactly one job."""

import json
from random import Random

from relet.clock import MS, SECOND
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from tests.simulation.checker import Violation
from tests.simulation.executor import TASK, kinds
from tests.store.beds import Bed

NAME = "ticks"
EVERY = 1_500 * MS


def ticking(rng: Random) -> Schedule:
    """Build a schedule that fires every 1.5 seconds and catches up on missed due times."""
    return Schedule(
        name=NAME,
        kind=ScheduleKind.SCHEDULE,
        mode=Mode.SCHEDULED,
        task=TASK,
        args=json.dumps(kinds(rng.choice((1, 5 * MS, 300 * MS)))["quick"]),
        rule=Recurrence.of(every=EVERY / SECOND, catchup=1_000),
        overlap="allow",
    )


def check_firings(bed: Bed) -> None:
    """Raise `Violation` unless every due time has exactly one successful job."""
    firings = bed.rows(
        "select due_at, job_id, outcome from relet.firing where cause not like 'triggered%' order by due_at"
    )
    dues = [due_at for due_at, _, _ in firings]
    if dues != list(range(dues[0], dues[-1] + 1, EVERY)):
        raise Violation(f"I9: due times are left out: {[due - dues[0] for due in dues]}")
    (made,) = bed.rows("select count(*) from relet.job where options like '%\"fire\":[%'")
    (known,) = bed.rows("select count(*) from relet.firing where job_id is not null")
    if made != known:
        raise Violation(f"I9: {made[0]} runs were made for {known[0]} firings")
    lacking = [due_at for due_at, job_id, outcome in firings if job_id is None or outcome != "succeeded"]
    if lacking:
        raise Violation(f"I9: due times without a run that has succeeded: {lacking}")
