"""The lease protocol keeps its invariants in every reachable state, and each of its rules is necessary."""

import gc
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.protocol.lease import Rules, explore
from tests.support.programs import require_program

MODEL = Path(__file__).with_name("lease.pml")


@pytest.fixture(autouse=True)
def gc_disabled() -> Iterator[None]:
    """Disable garbage collection, which only wastes time because the search keeps every state."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.slow
def test_no_reachable_state_of_the_lease_model_breaks_an_invariant():
    found = explore(Rules())

    assert (found.fault, found.trace, found.stuck) == ("", [], None)
    assert found.states > 50_000, "the model has lost most of its behaviour"


@pytest.mark.parametrize("fence", ["job, session", "job that runs", "job", "nothing"])
def test_model_checker_finds_a_bug_if_job_ownership_is_not_fully_checked(fence: str):
    assert explore(Rules(fence=fence)).fault  # type: ignore[arg-type]  # the parameters are its literals


def test_model_checker_shows_that_a_lease_must_be_rechecked_before_requeuing_jobs():
    assert "good lease" in explore(Rules(second_look=False)).fault


def test_model_checker_shows_that_workers_must_wait_for_each_other_after_an_outage():
    assert "after an outage" in explore(Rules(waits_after_outage=False)).fault


@pytest.mark.slow
def test_runs_overlap_only_if_they_may_go_on_past_their_lease():
    strict = explore(Rules(outage_grace=False, allows_overlap=False))

    assert (strict.fault, strict.stuck) == ("", None)
    assert explore(Rules(allows_overlap=False)).fault == "two runs overlap"


@pytest.mark.slow
def test_model_checker_shows_that_claiming_without_a_lease_can_leave_a_job_stuck():
    stuck = explore(Rules(live_claims=False)).stuck

    assert stuck is not None
    assert stuck.sessions[stuck.holder] == "ended"


# ── the same checks with the SPIN model checker, which also proves that every job finishes ───────────────────────


@pytest.fixture
def spin(tmp_path: Path) -> "Spin":
    """Provide a SPIN runner with its own working directory."""
    require_program("spin")
    require_program("gcc")
    return Spin(tmp_path)


class Spin:
    """Compile and run a SPIN verifier for the model."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def errors(self, *defined: str, liveness: bool = False) -> int:
        """Return the number of errors that the verifier finds. It stops at the first one."""
        self._run("spin", *[f"-D{name}" for name in defined], "-a", str(MODEL))
        level = "-O1" if defined == ("FAULTS=2",) else "-O0"  # optimizing takes longer than finding a violation
        self._run("gcc", level, "-w", *(["-DNFAIR=3"] if liveness else ["-DSAFETY", "-DNOCLAIM"]), "-o", "pan", "pan.c")
        output = self._run("./pan", "-m100000", *(["-a", "-f"] if liveness else []))
        assert "max search depth too small" not in output
        return int(output.partition("errors: ")[2].split()[0])

    def _run(self, *command: str) -> str:
        done = subprocess.run(command, cwd=self._directory, capture_output=True, text=True, timeout=120, check=True)
        return done.stdout


@pytest.mark.system
def test_the_spin_model_checker_finds_no_violation_in_the_lease_protocol(spin: Spin):
    assert spin.errors("FAULTS=2") == 0


@pytest.mark.system
def test_the_spin_model_checker_proves_that_every_job_eventually_finishes(spin: Spin):
    assert spin.errors("FAULTS=2", liveness=True) == 0


@pytest.mark.parametrize("broken", ["FENCE_SESSION", "FENCE_RUNS", "FENCE_JOB", "NO_FENCE", "NO_SECOND_LOOK"])
@pytest.mark.system
def test_the_spin_model_checker_finds_a_violation_when_a_safety_check_is_removed(spin: Spin, broken: str):
    assert spin.errors(broken) == 1


@pytest.mark.system
def test_model_checker_shows_that_claiming_without_a_lease_leaves_a_job_stuck(spin: Spin):
    assert spin.errors("FAULTS=2", "BLIND_CLAIMS", liveness=True) == 1
