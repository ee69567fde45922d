"""The soak checker detects violations in handwritten histories, and a short real soak run passes."""

from pathlib import Path
from typing import Any

import pytest

from tests.soak.checker import Ack, End, Fault, History, Run, check_history, recovery
from tests.soak.runner import Soak, perform

GOOD = End("a", "quick", "succeeded", 2, 0, 0, 100, 900)


def runs(job: str, *marks: tuple[str, int]) -> list[Run]:
    return [Run(word, job, epoch, 200 + n, 1, job) for n, (word, epoch) in enumerate(marks)]


def history(end: End = GOOD, **changes: Any) -> History:
    """Build the history of one job that was reclaimed from a dead worker and then succeeded, with `changes` applied."""
    facts: dict[str, Any] = {
        "acks": [Ack(end.job, True, {"task": end.task})],
        "asked": 1,
        "ends": {end.job: end},
        "runs": runs(end.job, ("began", 1), ("began", 2), ("returned", 2)),
        "attempts": {end.job: [(1, "lost")]},
    }
    return History(**{**facts, **changes})


def test_checker_finds_no_violation_in_a_valid_job_history() -> None:
    verdict = check_history(history())
    assert verdict.holds, verdict.violations
    assert (verdict.figures["jobs"], verdict.figures["repeated_runs"], verdict.figures["lost"]) == (1, 1, 0)


def history_with_rerun(began_at: int) -> History:
    """Build a history in which job "b" was accepted as a rerun while job "a" ran."""
    rerun = End("b", "keyed", "succeeded", 1, 0, 0, 500, 2000, "k", is_rerun=True)
    return history(
        ends={"a": GOOD._replace(key="k"), "b": rerun},
        asked=2,
        runs=[*history().runs, *(Run(word, "b", 1, began_at, 1, "b") for word in ("began", "returned"))],
    )


def test_checker_allows_a_rerun_that_begins_after_the_holder_of_its_key() -> None:
    verdict = check_history(history_with_rerun(began_at=901))
    assert verdict.holds, verdict.violations


POISON = End("p", "poison", "dead", 1, 0, 3, 100, 900, reason="poison")
PLANTED: dict[str, tuple[History, str]] = {
    "an acknowledged job is nowhere": (history(ends={}), "lost"),
    "a job does not end": (history(GOOD._replace(state="running", ended_at=None)), "still running"),
    "an effect happened twice": (history(GOOD._replace(task="pay"), effects=[("a", 1), ("a", 2)]), "settled 2 times"),
    "an effect without a success": (history(GOOD._replace(state="cancelled"), effects=[("a", 2)]), "did not succeed"),
    "a success without its effect": (history(GOOD._replace(task="pay")), "without its effect"),
    "an effect of an earlier claim": (history(GOOD._replace(task="pay"), effects=[("a", 1)]), "effect is of claim 1"),
    "an end behind a success": (history(attempts={"a": [(1, "lost"), (2, "failure")]}), "behind its success"),
    "an overtaken run settled": (
        history(runs=runs("a", ("began", 2), ("returned", 2), ("began", 3))),
        "ran as claim 3",
    ),
    "a claim left no trace": (history(attempts={}), "has ended claims []"),
    "a success without a return": (history(runs=runs("a", ("began", 1), ("began", 2))), "never returned"),
    "a bystander paid a crash": (history(GOOD._replace(crashes=1)), "paid 1 crashes"),
    "a bystander paid an attempt": (history(GOOD._replace(attempt=1)), "paid 1 attempts"),
    "a bystander is dead": (history(GOOD._replace(state="dead", reason="poison")), "for no reason of its own"),
    "a poison was let go": (history(POISON._replace(crashes=2), runs=[]), "after 2 crashes"),
    "a key was held twice": (
        history(ends={"a": GOOD._replace(key="k"), "b": GOOD._replace(job="b", created_at=500, key="k")}),
        "held key 'k' at once",
    ),
    "a rerun began too early": (history_with_rerun(began_at=899), "held key 'k' at once"),
    "an unrequested job": (history(ends={"a": GOOD, "b": GOOD._replace(job="b")}), "never acknowledged"),
    "two keys for one job": (history(runs=[*history().runs, Run("began", "a", 2, 9, 1, "x")]), "two idempotency keys"),
    "a complaint": (history(complaints=["something is left"]), "something is left"),
}


@pytest.mark.parametrize("name", PLANTED)
def test_the_checker_finds_a_violation_deliberately_added_to_a_job_history(name: str) -> None:
    planted, words = PLANTED[name]
    violations = check_history(planted).violations
    assert any(words in violation for violation in violations), violations


def test_checker_allows_a_job_to_fail_permanently_after_eight_worker_crashes() -> None:
    end = GOOD._replace(state="dead", reason="poison", epoch=8)
    deaths = [(epoch, "lost") for epoch in range(1, 9)]
    verdict = check_history(history(end, attempts={"a": deaths}))
    assert verdict.holds, verdict.violations
    assert verdict.figures["poison_jobs"] == 1
    assert not check_history(history(end._replace(epoch=7), attempts={"a": deaths[:7]})).holds


def test_recovery_time_is_measured_from_the_fault_to_the_next_start_of_each_interrupted_job() -> None:
    fault = Fault("kill", 1_000_000, {"a": 1, "b": 4, "c": 1})
    again = {
        "a": [Run("began", "a", 1, 900_000, 1, "a"), Run("began", "a", 2, 1_500_000, 1, "a")],
        "b": [Run("began", "b", 5, 3_000_000, 1, "b"), Run("began", "b", 6, 9_000_000, 1, "b")],
    }
    assert recovery([fault], again, "kill") == {"jobs": 2, "p50": 2.0, "p99": 2.0, "max": 2.0}
    assert recovery([fault], again, "stop") == {"jobs": 0}


@pytest.mark.slow
def test_short_soak_run_has_no_violations(tmp_path: Path) -> None:
    verdict = perform(Soak("sqlite", 6, 3, 7, tmp_path / "soak"), lambda _text: None)
    assert verdict.holds, verdict.violations
    assert verdict.figures["succeeded"] > 0
