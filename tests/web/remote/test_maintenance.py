"""Test the pruning that the web server performs on behalf of remote workers."""

from contextlib import ExitStack
from threading import Event

import pytest

from relet.maintain.prune import Prune
from tests.store.beds import Bed
from tests.store.conftest import *  # noqa: F403  the store fixtures
from tests.web.remote.test_turns import Site


@pytest.mark.parametrize("engine", ["file", "postgres"])
@pytest.mark.parametrize(("settings", "kept"), [({}, 1), ({"keep_dead": "1d"}, 1), ({"keep_finished": "7d"}, 0)])
def test_web_server_deletes_old_finished_jobs_only_if_a_retention_period_is_set_explicitly(
    bed: Bed, monkeypatch, settings: dict[str, str], kept: int
):
    with ExitStack() as stack:
        site = Site(bed, stack)
        site.resize.enqueue("a")
        session = site.open()
        site.done(session, site.take(session)[0], result="")
    site.advance(10 * 86_400)
    pruned, prune = Event(), Prune.run
    monkeypatch.setattr(Prune, "run", lambda *given: prune(*given) or pruned.set())
    monkeypatch.setattr(Prune, "every_us", 200_000)
    with ExitStack() as stack:
        Site(bed, stack, **settings).open()
        assert pruned.wait(60)
    assert bed.rows("select count(*) from relet.finished")[0][0] == kept
