"""Celery's own Beat records that it is alive."""

import threading
from types import SimpleNamespace

import pytest

from relet.clock import ManualClock
from relet.contrib.celery.hosted.adapter import BeatHeartbeat
from tests.contrib.celery_adapter.deployment import deployed
from tests.support.units import MINUTE
from tests.support.waiting import until


@pytest.mark.slow
@pytest.mark.parametrize("words", [("beat",), ("worker", "-B", "-c", "1")], ids=["alone", "embedded"])
def test_beat_that_has_nothing_to_send_records_that_it_is_alive(tmp_path, words):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=True) as shop:
        shop.relet.open()
        with shop.folder().running("-m", "celery", "-A", "shop", *words):
            beats = until(lambda: shop.celery.relet_adapter.bridge.read(lambda store: store.beats()))
        assert [beat.name for beat in beats] == [shop.celery.main]


@pytest.mark.slow
def test_beat_that_hangs_records_nothing_until_it_ticks_again(tmp_path):
    clock = ManualClock()
    scheduler = SimpleNamespace(tick=lambda: 0)

    def hang():
        clock.advance(MINUTE)
        until(lambda: "relet-beat" not in {thread.name for thread in threading.enumerate()})

    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=True) as shop:
        shop.relet.open()
        bridge = shop.celery.relet_adapter.bridge
        BeatHeartbeat(bridge, clock).watch(scheduler)

        scheduler.tick()
        (first,) = until(lambda: bridge.read(lambda store: store.beats()))
        hang()
        assert bridge.read(lambda store: store.beats()) == [first]

        scheduler.tick()
        until(lambda: bridge.read(lambda store: store.beats()) != [first])
        hang()
