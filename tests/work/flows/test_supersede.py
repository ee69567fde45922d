"""`on_conflict="supersede"` cancels the older run with its tree, and "replace" never does."""

import pytest

from relet import App, Flow, State, Task
from relet.errors import DefinitionError, UsageError
from relet.testing import Harness


@pytest.fixture
def log() -> list[str]:
    return []


@pytest.fixture
def index(app: App, log: list[str]) -> Task:
    @app.task(name="index", unique="{document}", on_conflict="supersede")
    def index(document: int, revision: int) -> None:
        log.append(f"indexed {revision}")

    return index


@pytest.mark.parametrize("options", [{}, {"delay": "1h"}], ids=["ready", "scheduled"])
def test_queued_job_is_cancelled_with_the_enqueue(t: Harness, index: Task, log: list[str], options: dict):
    old = index.options(**options).enqueue(7, 1)
    other = index.enqueue(8, 2)

    new = index.enqueue(7, 3)

    assert (old.state, other.state, new.state) == (State.CANCELLED, State.READY, State.READY)
    assert old.info().error == f"superseded by job {new.id}"
    t.play("2h")
    assert log == ["indexed 2", "indexed 3"]


def test_running_job_is_asked_to_stop_and_ends_first(t: Harness, index: Task, log: list[str]):
    old = index.enqueue(7, 1)
    claim = t._worker.claim(["index"])

    jobs = [index.enqueue(7, revision) for revision in (2, 3)]
    t.run_until_idle()

    assert [job.state for job in (old, *jobs)] == [State.RUNNING, State.CANCELLED, State.WAITING]
    assert t._store.insights.job(old.id.bytes).cancel_asked == f"superseded by job {jobs[0].id}"
    t._worker.settle(*t._worker.run(claim))
    t.run_until_idle()
    assert log == ["indexed 1", "indexed 3"]


def test_last_of_one_call_wins(app: App, t: Harness, index: Task, log: list[str]):
    app.enqueue_many([index.call(7, revision) for revision in range(3)])

    t.run_until_idle()

    assert log == ["indexed 2"]


def test_repeat_of_a_call_supersedes_nothing(t: Harness, index: Task, log: list[str]):
    index.options(idempotency_key="upload-1").enqueue(7, 1)
    index.enqueue(7, 2)

    index.options(idempotency_key="upload-1").enqueue(7, 1)
    t.run_until_idle()

    assert log == ["indexed 2"]


def test_new_flow_starts_after_the_old_tree_its_undo_and_its_handler(app: App, t: Harness, log: list[str]):
    @app.task(name="store")
    def store(revision: int) -> int:
        log.append(f"stored {revision}")
        return revision

    @app.task(name="remove")
    def remove(revision: int) -> None:
        log.append(f"removed {revision}")

    @app.task(name="embed")
    def embed(revision: int) -> None:
        log.append(f"embedded {revision}")

    @app.task(name="pages")
    def pages(flow: Flow, revision: int) -> None:
        flow.run_all({page: embed.call(revision) for page in range(2)})

    @app.task(name="forget", priority="low")
    def forget(revision: int) -> None:
        log.append(f"forgot {revision}")

    @app.task(name="ingest", unique="{document}", on_conflict="supersede", on_cancel=forget)
    def ingest(flow: Flow, document: int, revision: int) -> None:
        flow.step(store.call(revision), undo=remove)
        flow.run(pages.call(revision))

    old = ingest.enqueue(7, 1)
    t.run_at_most({embed: 0})
    running = t._worker.claim(["embed"])

    new = ingest.enqueue(7, 2)
    assert old.state is State.CANCELLED
    t.run_until_idle()
    assert log == ["stored 1"]
    t._worker.settle(*t._worker.run(running))
    t.play("1m")

    assert (log[1], sorted(log[2:4])) == ("embedded 1", ["forgot 1", "removed 1"])
    assert log[4:] == ["stored 2", "embedded 2", "embedded 2"]
    assert new.state is State.SUCCEEDED


def test_child_of_another_flow_is_not_superseded(app: App, t: Harness, index: Task, log: list[str]):
    @app.task(name="reindex")
    def reindex(flow: Flow) -> None:
        flow.run(index.call(7, 1))

    parent = reindex.enqueue()
    t.run_at_most({index: 0})

    index.enqueue(7, 2)
    index.enqueue(7, 3)
    t.run_until_idle()

    assert (parent.state, log) == (State.SUCCEEDED, ["indexed 1", "indexed 3"])


def test_job_that_a_flow_starts_supersedes(app: App, t: Harness, index: Task, log: list[str]):
    @app.task(name="upload")
    def upload(flow: Flow) -> None:
        flow.start(index.call(7, 2))

    index.options(delay="1h").enqueue(7, 1)
    upload.enqueue()
    t.play("2h")

    assert log == ["indexed 2"]


def test_job_cannot_supersede_itself(app: App, t: Harness):
    @app.task(name="pages", unique="one", on_conflict="supersede")
    def pages(page: int) -> None:
        if page == 1:
            with pytest.raises(UsageError, match="would cancel the running job"):
                pages.enqueue(2)
            pages.options(on_conflict="existing", rerun=True).enqueue(2)

    pages.enqueue(1)
    t.run_until_idle()

    assert [job.state for job in t.enqueued(pages)] == [State.SUCCEEDED] * 2


def waits(flow: Flow, revision: int) -> None:
    flow.sleep("1d")


@pytest.mark.parametrize("rerun", [True, False])
def test_replace_with_rerun_leaves_a_flow_that_has_begun(app: App, t: Harness, rerun: bool):
    task = app.task(unique="one", on_conflict="replace", rerun=rerun)(waits)
    old = task.enqueue(1)
    t.run_until_idle()

    task.options(on_conflict="replace").enqueue(2)
    t.play("3d")

    assert old.state is State.SUCCEEDED


def test_bare_replace_is_refused_on_a_flow(app: App):
    with pytest.raises(DefinitionError, match=r"write on_conflict='supersede'.*add rerun=True"):
        app.task(unique="one", on_conflict="replace")(waits)
    task = app.task(unique="one")(waits)

    with pytest.raises(UsageError, match=r"write on_conflict='supersede'.*add rerun=True"):
        task.options(on_conflict="replace")
    task.options(on_conflict="replace", rerun=True)


def test_supersede_is_refused_with_options_that_contradict_it(app: App, index: Task):
    with pytest.raises(DefinitionError, match="rerun=False cannot be combined"):
        app.task(unique="one", on_conflict="supersede", rerun=False)(waits)
    with pytest.raises(DefinitionError, match="order cannot be combined"):
        app.task(unique="one", on_conflict="supersede", order="line")(waits)
    with pytest.raises(UsageError, match="rerun=False cannot be combined"):
        index.options(rerun=False)
