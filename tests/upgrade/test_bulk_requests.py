"""A bulk action that 0.9.0 has stored keeps the filters that it lists among its encryption keys."""

import json
from contextlib import closing
from pathlib import Path

from relet.operations.bulk_steps import request_of
from relet.operations.matching import JobQuery
from relet.store.open import open_store
from tests.store.helpers import IDS


def test_filters_among_the_keys_are_read_as_filters(tmp_path: Path) -> None:
    keys = ["a1b2", "retrying:true", 'filters:{"unique":"order:1"}', "search:-acme"]
    with closing(open_store(f"sqlite:///{tmp_path}/jobs.db")) as store:
        store.begin_bulk(IDS.job(), json.dumps({"verb": "cancel", "query": {"task": "send"}, "keys": keys}), "ann")
        request = request_of(store.insights.bulk_actions(1)[0])

    assert request.query == JobQuery(task="send", retrying=True, unique="order:1", search="-acme")
    assert request.keys == ("a1b2",)
