"""Run everyday Python in a thread, an async and a process job, and compare each outcome with that of a direct call.

An idiom of `idioms.py` must behave alike, fail with a clear error, or be a limit that the manual states.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from relet import Job
from relet.errors import JobFailed
from tests.contrib.programs import Folder
from tests.docs.pages import ROOT
from tests.support.apps import configure
from tests.work import idioms
from tests.work.idioms import IDIOMS, Fails, Limit


def outcome_of(job: Job[Any]) -> dict[str, Any]:
    try:
        return {"result": job.result("1s")}
    except JobFailed as error:
        return {"error": str(error)}


def is_expected(outcome: dict[str, Any], expected: object) -> bool:
    if isinstance(expected, Fails):
        return expected.words in outcome.get("error", "")
    return outcome == {"result": expected.result if isinstance(expected, Limit) else expected}


@pytest.mark.slow
def test_everyday_idioms_work_in_jobs_as_in_a_direct_call(tmp_path: Path, shared_url: str) -> None:
    folder = Folder(tmp_path, RELET_URL=shared_url, PYTHONPATH=str(ROOT), SET_UP_IDIOMS="1")
    folder.python("-m", idioms.__name__)
    direct = json.loads((tmp_path / "direct.json").read_text())
    outcomes = {(name, "direct"): direct[name] for name in IDIOMS}

    configure(idioms.app, url=shared_url, cwd=tmp_path)
    with idioms.app as app:
        jobs = {
            (name, executor): [task.enqueue(name) for _ in range(idiom.calls)][-1]
            for executor, task in app.tasks.items()
            for name, idiom in IDIOMS.items()
        }
        # With one slot, a job finds what the previous one has left. Status 1 means that some jobs have failed.
        folder.python("-m", "relet", "worker", "-A", idioms.__name__, "--burst", "--slots", "1", status=1)
        outcomes |= {key: outcome_of(job) for key, job in jobs.items()}

    assert len(outcomes) == 4 * len(IDIOMS)
    assert {
        (name, where): outcome
        for (name, where), outcome in outcomes.items()
        if not is_expected(outcome, IDIOMS[name].differences.get(where, IDIOMS[name].direct))
    } == {}


def test_manual_states_each_limit_once() -> None:
    guide = " ".join((ROOT / "docs/how-to/tasks.md").read_text().split())
    differences = [difference for idiom in IDIOMS.values() for difference in idiom.differences.values()]
    counts = {limit.sentence: guide.count(limit.sentence) for limit in differences if isinstance(limit, Limit)}
    assert counts == dict.fromkeys(counts, 1)
