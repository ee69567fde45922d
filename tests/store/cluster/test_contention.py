"""Write on several real nodes at once."""

import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from relet import App
from relet.store.cluster.config import NODES
from relet.store.cluster.etcd_log import read_head
from relet.store.cluster.local import LocalCluster
from relet.store.connections.commit_queue import enqueue_with_retries
from relet.store.open import open_store
from relet.store.sqlite.library import DEADLOCK_CHECK_AFTER_US
from tests.store.cluster.helpers import are_equal, etcd_of, eventually, rows
from tests.store.helpers import new

pytestmark = pytest.mark.system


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


def head(nodes: LocalCluster) -> int:
    with etcd_of(nodes, 1) as etcd:
        return eventually(lambda: read_head(etcd))


def enqueue_on(url: str, queue: str, count: int) -> list[bytes]:
    with closing(open_store(url)) as store:
        return [enqueue_with_retries(store, [new(queue=queue)], ())[0].job_id for _ in range(count)]


def test_enqueues_of_three_nodes_share_log_entries(nodes: LocalCluster):
    """Each call has its own connection, so without the relay it would have an entry of its own."""
    for node in NODES:
        eventually(lambda node=node: nodes.folder(node).state().relay)
    before = head(nodes)
    with ThreadPoolExecutor(9) as pool:
        calls = [pool.submit(enqueue_on, nodes.url(node), "shared", 40) for node in NODES * 3]
        jobs = [job for call in calls for job in call.result()]

    assert head(nodes) - before < len(jobs)
    assert are_equal(nodes)
    assert sorted(rows(nodes.folder(1).replica, "select job_id from relet_ready where queue = 'shared'")) == sorted(
        jobs
    )
