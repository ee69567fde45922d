"""Test flows that have an order key and use encryption."""

import pytest

from relet import App, Cancel, Flow
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.apps import app_with

WORD = "Rumpelstiltskin"


@pytest.fixture
def app() -> App:
    return app_with("sqlite:///:memory:", keys="o" * 43)


def test_encrypted_flow_leaves_no_plaintext_in_the_database(app: App, t: Harness, bed: Bed):
    seen: list[str] = []

    @app.task
    def note(word: str) -> str:
        seen.append(word)
        return word

    @app.task(order="one")
    def approve(flow: Flow, word: str) -> None:
        flow.run(note.call(flow.step(note.call(word), undo=note)), name="again")
        raise Cancel(flow.wait_for("answer", str))

    first = approve.enqueue(WORD)
    note.options(order="one").enqueue("next")
    t.run_until_idle()
    assert seen == [WORD] * 2, first.info().error
    app.emit("answer", WORD)
    t.run_until_idle()
    assert (sorted(seen), first.info().error) == ([WORD] * 3 + ["next"], WORD)
    assert WORD not in str([bed.rows(f"select * from relet.{table}") for table in (*bed.tables, "step", "event")])

    (old,) = app.keys.list()
    app.settings = app.settings.override({"keys": f"plain,{'o' * 43}"})
    assert app.keys.rotate().rewritten == old.values
    assert bed.rows("select value from relet.event") == [(f'"{WORD}"',)]
    assert bed.rows("select distinct needs from relet.job") == [(None,)]
