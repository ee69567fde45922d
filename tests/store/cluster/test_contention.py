"""Write on several real nodes at once."""

import gc
from concurrent.futures import ThreadPoolExecutor

import pytest

from relet import App
from relet.store.cluster.local import LocalCluster
from relet.store.sqlite.library import DEADLOCK_CHECK_AFTER_US

pytestmark = pytest.mark.system


@pytest.mark.smoke
def test_threads_that_wait_behind_another_node_do_not_search_the_heap(
    nodes: LocalCluster, monkeypatch: pytest.MonkeyPatch
):
    searches = []
    monkeypatch.setattr(gc, "get_objects", lambda *_: searches.append(1) or [])
    with App(nodes.url(1)) as here, App(nodes.url(2)) as there, ThreadPoolExecutor(4) as pool:
        with there.transaction():
            calls = [pool.submit(here.enqueue_by_name, "t", {}, queue="idle") for _ in range(4)]
            with pytest.raises(TimeoutError):
                calls[0].result(4 * DEADLOCK_CHECK_AFTER_US / 1e6)
        assert len({call.result().id for call in calls}) == 4
    assert not searches
