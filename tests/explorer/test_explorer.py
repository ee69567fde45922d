"""The explorer notices what it should, repeats a program exactly, and shrinks it."""

import pytest

from tests.explorer import tasks
from tests.explorer.explorer import Explorer
from tests.explorer.program import Act, Call, Enqueue, Pause, Program, Reclaim, Relay, Work
from tests.explorer.shrink import shrink

pytestmark = pytest.mark.slow


def unique(name: str, key: str) -> Call:
    return Call(name, options={"unique": key})


def open_until(position: float) -> dict[str, Pause]:
    return {"application 1": Pause(position)}


RELAY_BEHIND_A_TRANSACTION: Program = [
    Enqueue(at=1, tx="app", calls=(unique("direct", "a"),), pauses=open_until(3.5)),
    Enqueue(at=2, tx="outbox", calls=(unique("relayed", "a"),)),
    Relay(at=3),
]


def test_wait_for_an_open_transaction_is_a_finding(explorer: Explorer):
    (kind,) = explorer.run(RELAY_BEHIND_A_TRANSACTION).findings

    assert kind.startswith("stall: the relay waits")


def test_deadlock_is_a_failure(explorer: Explorer):
    one_by_one = {"tx": "read_committed", "one_by_one": True}
    program = [
        Enqueue(at=0, calls=(unique("a1", "a"), unique("b1", "b")), pauses=open_until(1.5), **one_by_one),
        Enqueue(at=1, calls=(unique("b2", "b"), unique("a2", "a")), **one_by_one),
    ]

    assert any(kind.startswith("deadlock: a transaction") for kind in explorer.run(program).failures)


def test_repeated_write_is_a_failure(explorer: Explorer, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(tasks, "CHECKPOINTED_PIECES", ("first", "first", "second"))

    report = explorer.run([Enqueue(at=0, calls=(Call("job", "checkpointed"),))])

    assert report.failures == ["safety: a task's write was committed twice"]


@pytest.mark.parametrize("task", tasks.PIECES)
def test_takeover_of_a_run_with_an_open_transaction_is_replayed_exactly(explorer: Explorer, task: str):
    program = [
        Enqueue(at=0, calls=(Call("job", task),)),
        Work(at=1, pauses=open_until(3.5)),
        Reclaim(at=2),
        Work(at=3, worker=1),
    ]

    first, second = explorer.run(program), explorer.run(program)

    assert [subject for subject, _ in first.trace] == [subject for subject, _ in second.trace]
    assert not first.findings, str(first)


def test_shrinking_keeps_only_what_the_finding_needs(explorer: Explorer):
    direct, _, relay = RELAY_BEHIND_A_TRANSACTION
    padded = Enqueue(at=2, tx="outbox", calls=(Call("extra"), Call("relayed", options={"unique": "a", "delay": "5m"})))
    program = [Work(at=0), direct, padded, relay, Act(at=4, action="purge")]

    assert shrink(program, lambda candidate: bool(explorer.run(candidate).findings)) == RELAY_BEHIND_A_TRANSACTION
