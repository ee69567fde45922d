"""Run flows with child jobs on real workers of this release and the last one, in turns, and count the effects."""

import os
from collections import Counter
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from relet import App
from tests.docs.pages import ROOT
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # The earlier release comes from git.

NEW = ROOT / "src"

LIBRARY = """
import os
import time

from relet import App, Flow
from relet.errors import JobFailed, StepFailed

app = App()

@app.task(queue="gpu")
def embed(page: int) -> int:
    with open("effects", "a") as effects:
        effects.write(f"{page} ")
    return page

@app.task(queue="gpu", retry=1, executor="process", timeout="3s")
def parse(fault: str) -> None:
    os.abort() if fault == "crash" else time.sleep(60)

@app.task(version=int(os.environ.get("VERSION", 1)))
def ingest(flow: Flow) -> int:
    first = flow.run(embed.call(0), name="cover")
    return first + sum(flow.run_all({page: embed.call(page) for page in (1, 2)}).values())

@app.task
def inspect(flow: Flow) -> list[str]:
    kinds = []
    try:
        parse("crash")
    except StepFailed as failed:
        kinds.append(failed.kind)
    try:
        flow.run(parse.call("hang"))
    except JobFailed as failed:
        kinds.append(failed.kind)
    return kinds
"""


class Library:
    def __init__(self, deployment: MixedDeployment, app: App) -> None:
        self.deployment = deployment
        self.app = app
        self.old = sources_of(LAST_RELEASE)
        (deployment.folder / "library.py").write_text(LIBRARY)
        self.run(NEW, "-m", "relet", "migrate")

    def run(self, source: Path, *argv: str, status: int = 0, **variables: str) -> str:
        assert self.deployment.start(source, "command", *argv, **variables).wait(120) == status
        return (self.deployment.folder / "command.out").read_text().strip()

    def enqueue(self, task: str):
        return self.app.job(self.run(NEW, "-c", f"import library; print(library.{task}.enqueue().id)"))

    def burst(self, source: Path, queues: str = "default,gpu", **variables) -> None:
        self.run(source, "-m", "relet", "worker", "-A", "library:app", "-q", queues, "--burst", **variables)

    @contextmanager
    def worker(self, source: Path, queues: str):
        process = self.deployment.start(source, "worker", "-m", "relet", "worker", "-A", "library:app", "-q", queues)
        yield
        process.terminate()
        assert process.wait(60) == 0

    def effects(self) -> Counter:
        path = self.deployment.folder / "effects"
        return Counter(map(int, path.read_text().split() if path.exists() else ()))


@pytest.fixture
def library(deployment: MixedDeployment):
    with closing(App(deployment.url)) as app:
        yield Library(deployment, app)


@pytest.mark.parametrize("first", ["old", "new"])
def test_flow_finishes_while_the_releases_take_turns(library: Library, first: str):
    one, other = (library.old, NEW) if first == "old" else (NEW, library.old)
    job = library.enqueue("ingest")
    library.burst(one, "default")
    library.burst(other, "gpu")
    library.burst(other, "default")
    library.burst(one)
    assert (job.result(0), library.effects()) == (3, {0: 1, 1: 1, 2: 1})
    assert [batch.open for batch in library.app.batches.list()] == [0], "Only the old release makes a batch."


def test_new_worker_finishes_the_cancel_of_an_old_process(library: Library):
    job = library.enqueue("ingest")
    library.burst(NEW, "default")
    library.run(library.old, "-m", "relet", "jobs", "cancel", str(job.id), "--yes")
    with library.worker(NEW, "default"):
        until(lambda: [child.state for child in library.app.jobs.list(task="library.embed")] == ["cancelled"], 60)
    assert library.effects() == {}


def test_old_worker_obeys_the_version_of_a_childs_flow(library: Library):
    job = library.enqueue("ingest")
    library.burst(NEW, "default", VERSION="2")
    library.burst(library.old, VERSION="1")
    assert library.effects() == {}
    library.burst(library.old, VERSION="2")
    assert job.result(0) == 3


@pytest.mark.skipif(os.name == "nt", reason="os.abort shows a dialog")
def test_old_worker_never_resumes_a_flow_whose_direct_call_became_a_job(library: Library):
    job = library.enqueue("inspect")
    library.burst(NEW, "default")
    library.burst(library.old)
    (child,) = library.app.jobs.list(task="library.parse")
    assert child.state == "ready"
    library.burst(NEW, "gpu", status=1)
    claims = len(job.attempts)
    library.burst(library.old)
    assert len(job.attempts) == claims
    library.burst(NEW, status=1)
    assert (job.result(0), library.app.dead.list()) == (["ProcessDied", "TimeoutError"], [])
