"""Celery's own Beat records that it is alive."""

import pytest

from tests.contrib.celery_adapter.deployment import deployed
from tests.support.waiting import until


@pytest.mark.slow
@pytest.mark.parametrize("words", [("beat",), ("worker", "-B", "-c", "1")], ids=["alone", "embedded"])
def test_beat_that_has_nothing_to_send_records_that_it_is_alive(tmp_path, words):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=True) as shop:
        shop.relet.open()
        with shop.folder().running("-m", "celery", "-A", "shop", *words):
            beats = until(lambda: shop.celery.relet_adapter.bridge.read(lambda store: store.beats()))
        assert [beat.name for beat in beats] == [shop.celery.main]
