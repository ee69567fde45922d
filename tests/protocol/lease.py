"""A small model of the lease protocol, and an exhaustive search of its reachable states.

There are one job and two workers. A worker claims the job, runs it, and settles it with a message that may be late,
lost or repeated. The reply to a claim may be lost too. At any moment a lease can expire, a session can be reclaimed,
and a worker can die and return with a new session. An outage of the store lets all leases expire at once. `Rules` selects
the checks that the store and the workers make. The default matches Relet with the setting `outage_grace`, and each weaker
set must produce a violation.

These invariants are checked in every state:

    I2  At most one final settle is accepted.
    I3  A settle is accepted only for the current claim.
    I6  A claim under a valid lease is never revoked.
    I8  A worker that is back in time after an outage keeps its job.
    I1  The job can still finish, given a fair scheduler.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, NamedTuple

WORKERS = 2
SESSIONS = 3
"""One more session than workers, so that one worker can restart after dying or losing its session."""
MOST_CLAIMS = 3

LIVE, LAPSED, ENDED, UNBORN = "live", "lapsed", "ended", "unborn"
RECONNECTING = "reconnecting"
"""The lease has expired in an outage, and the time that workers leave each other to renew is not over."""
READY, RUNNING, DONE = "ready", "running", "done"
IDLE, WORKS, WAITS = "idle", "works", "waits"


@dataclass(frozen=True)
class Rules:
    """The checks that the store and the workers make."""

    fence: Literal["job, session, epoch", "job, session", "job that runs", "job", "nothing"] = "job, session, epoch"
    second_look: bool = True
    """A reclaim checks the lease again after taking its lock."""
    live_claims: bool = True
    """A claim is made only under a session that has not ended."""
    outage_grace: bool = True
    """A run goes on past its lease. A frozen worker behaves like this too."""
    waits_after_outage: bool = True
    """A reclaimer leaves the other workers time to renew after an outage."""
    allows_overlap: bool = True
    """If False, two runs at the same time count as a violation."""


class Settle(NamedTuple):
    """A settle message in transit."""

    session: int
    epoch: int
    final: bool


class Worker(NamedTuple):
    """The local state of one worker process."""

    session: int
    doing: str = IDLE
    epoch: int = 0
    final: bool = False


class World(NamedTuple):
    """One state of the whole model."""

    place: str = READY
    holder: int = -1
    epoch: int = 0
    sessions: tuple[str, ...] = (LIVE,) * WORKERS + (UNBORN,) * (SESSIONS - WORKERS)
    workers: tuple[Worker, ...] = tuple(Worker(n) for n in range(WORKERS))
    net: frozenset[Settle] = frozenset()
    doomed: int = -1
    """A session that a reclaimer has found expired but has not ended yet."""
    ends: int = 0
    fault: str = ""


Step = tuple[str, World]


def steps(world: World, rules: Rules) -> Iterator[Step]:
    """Yield every possible next step, with the resulting state."""
    if world.fault:
        return
    if not rules.allows_overlap and all(worker.doing == WORKS for worker in world.workers):
        yield "both workers run the job", world._replace(fault="two runs overlap")
    for number, worker in enumerate(world.workers):
        yield from _worker_steps(world, number, worker, rules)
    for message in world.net:
        yield from _deliver(world, message, rules)
    after_outage = world._replace(doomed=-1)  # The outage ends the reclaimer's call too.
    for session, state in enumerate(world.sessions):
        if state == LIVE:
            after_outage = _lapse(after_outage, session, RECONNECTING, rules)
        if state in (LIVE, RECONNECTING):
            yield f"lease of {session} lapses", _lapse(world, session, LAPSED, rules)
        if world.doomed < 0 and (state == LAPSED or (state == RECONNECTING and not rules.waits_after_outage)):
            yield f"reclaimer finds {session}", world._replace(doomed=session)
    yield "the store is away for a whole lease", after_outage
    if world.doomed >= 0:
        yield f"reclaimer ends {world.doomed}", _reclaim(world, rules)


def _lapse(world: World, session: int, state: str, rules: Rules) -> World:
    """Let a lease expire. Without the grace, its worker has stopped the run by then."""
    world = _session(world, session, state)
    for number, worker in enumerate(world.workers):
        if (worker.session, worker.doing) == (session, WORKS) and not rules.outage_grace:
            _, world = next(_send(world, number, worker._replace(doing=WAITS)))
    return world


def _worker_steps(world: World, number: int, worker: Worker, rules: Rules) -> Iterator[Step]:
    session, state = worker.session, world.sessions[worker.session]
    if state in (LIVE, LAPSED, RECONNECTING):
        yield f"worker {number} renews {session}", _session(world, session, LIVE)
    may_claim = state == LIVE or (state == ENDED and not rules.live_claims)
    if worker.doing == IDLE and world.place == READY and may_claim and world.epoch < MOST_CLAIMS:
        held = world._replace(place=RUNNING, holder=session, epoch=world.epoch + 1)
        yield f"worker {number} claims", _worker(held, number, worker._replace(doing=WORKS, epoch=held.epoch))
        yield f"worker {number} claims, answer lost", held
    if worker.doing == IDLE and world.place == RUNNING and world.holder == session and state == LIVE:
        found = worker._replace(doing=WORKS, epoch=world.epoch)
        yield f"worker {number} finds its lost claim", _worker(world, number, found)
    if worker.doing == WORKS:
        for final in (True, False):
            yield from _send(world, number, worker._replace(doing=WAITS, final=final))
    young = next((n for n, other in enumerate(world.sessions) if other == UNBORN), None)
    if young is not None:
        reborn = _session(world, young, LIVE)
        yield f"worker {number} dies and returns as {young}", _worker(reborn, number, Worker(young))
    if worker.doing == IDLE and state == ENDED and young is not None:
        reborn = _session(world, young, LIVE)
        yield f"worker {number} learns of its end", _worker(reborn, number, Worker(young))


def _send(world: World, number: int, worker: Worker) -> Iterator[Step]:
    message = Settle(worker.session, worker.epoch, worker.final)
    sent = _worker(world, number, worker)
    yield f"worker {number} sends {message}", sent._replace(net=world.net | {message})


def _deliver(world: World, message: Settle, rules: Rules) -> Iterator[Step]:
    """Yield the steps in which the store receives a settle message.

    The message stays in the network and may arrive again, and its reply may be lost. A lost message is one that is
    never delivered.
    """
    after = _settle(world, message) if _accepts(world, message, rules) else world
    yield f"store takes {message}, answer lost", after
    for number, worker in enumerate(world.workers):
        if (worker.doing, worker.session, worker.epoch) == (WAITS, message.session, message.epoch):
            yield f"store answers {message}", _worker(after, number, worker._replace(doing=IDLE, epoch=0, final=False))


def _accepts(world: World, message: Settle, rules: Rules) -> bool:
    runs = world.place == RUNNING
    match rules.fence:
        case "job, session, epoch":
            return runs and (world.holder, world.epoch) == (message.session, message.epoch)
        case "job, session":
            return runs and world.holder == message.session
        case "job that runs":
            return runs
        case "job":
            return world.place != DONE
        case "nothing":
            return True


def _settle(world: World, message: Settle) -> World:
    stands = world.place == RUNNING and (world.holder, world.epoch) == (message.session, message.epoch)
    fault = "" if stands else f"{message} accepted while {world.place} under ({world.holder}, {world.epoch})"
    ends = world.ends + message.final
    return world._replace(
        place=DONE if message.final else READY, holder=-1, ends=ends, fault="two ends" if ends > 1 else fault
    )


def _reclaim(world: World, rules: Rules) -> World:
    session = world.doomed
    state = world.sessions[session]
    world = world._replace(doomed=-1)
    if state == ENDED or (rules.second_look and state == LIVE):
        return world
    held = world.place == RUNNING and world.holder == session
    if held and state == LIVE:
        world = world._replace(fault=f"the claim of {session} was taken away under a good lease")
    if held and state == RECONNECTING:
        world = world._replace(fault=f"the claim of {session} was taken away right after an outage")
    ended = _session(world, session, ENDED)
    return ended._replace(place=READY, holder=-1) if held else ended


def _session(world: World, session: int, state: str) -> World:
    found = list(world.sessions)
    found[session] = state
    return world._replace(sessions=tuple(found))


def _worker(world: World, number: int, worker: Worker) -> World:
    found = list(world.workers)
    found[number] = worker
    return world._replace(workers=tuple(found))


@dataclass
class Search:
    """The result of a search."""

    states: int
    fault: str
    trace: list[str]
    """The steps that led to the violation."""
    stuck: World | None
    """A state from which the job can never finish, although the claim limit is not reached."""


def explore(rules: Rules) -> Search:
    """Search all states breadth first, and stop at the first violation."""
    start = World()
    came: dict[World, tuple[World, str] | None] = {start: None}
    before: dict[World, list[World]] = {}
    todo = deque([start])
    while todo:
        world = todo.popleft()
        if world.fault:
            return Search(len(came), world.fault, _trace(came, world), None)
        for name, after in steps(world, rules):
            before.setdefault(after, []).append(world)
            if after not in came:
                came[after] = (world, name)
                todo.append(after)
    return Search(len(came), "", [], _stuck(came, before))


def _trace(came: dict[World, tuple[World, str] | None], world: World) -> list[str]:
    names: list[str] = []
    while (step := came[world]) is not None:
        world, name = step
        names.append(name)
    return names[::-1]


def _stuck(came: dict[World, tuple[World, str] | None], before: dict[World, list[World]]) -> World | None:
    """Return the first state from which the job cannot finish for a reason other than the search bounds, or None."""
    hopeful = {world for world in came if world.place == DONE}
    todo = list(hopeful)
    while todo:
        for earlier in before.get(todo.pop(), ()):
            if earlier not in hopeful:
                hopeful.add(earlier)
                todo.append(earlier)
    return next((world for world in came if world not in hopeful and not _bounded(world)), None)


def _bounded(world: World) -> bool:
    """Return whether this state has reached the search's limit on claims or sessions."""
    alive = any(world.sessions[worker.session] != ENDED for worker in world.workers)
    return world.epoch >= MOST_CLAIMS or not (alive or UNBORN in world.sessions)
