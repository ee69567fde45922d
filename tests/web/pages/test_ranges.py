"""Test the time range filter of dashboard lists."""

import pytest
from starlette.testclient import TestClient

from relet import App, Flow
from relet.clock import ManualClock
from relet.testing import Harness
from tests.support.units import DAY, HOUR


@pytest.mark.parametrize("path", ["audit?", "export/audit.csv?", "batches?", "flows?finished=true&"])
def test_list_pages_show_only_items_that_started_within_the_selected_time_range(path):
    app = App("sqlite:///:memory:")
    ages = {"aged-8d": 8 * DAY, "aged-2d": 2 * DAY, "aged-2h": 2 * HOUR, "aged-0s": 0}

    def remember(flow: Flow) -> None:
        flow.now()

    flows = {name: app.task(name=name)(remember) for name in ages}
    with Harness(app) as t:
        assert isinstance(app.clock, ManualClock)
        end = app.clock.now() + 8 * DAY
        for name, age in ages.items():
            app.clock.advance(end - age - app.clock.now())
            with app.batch(name) as batch:
                batch.add(flows[name].call())
            t.run_until_idle()
            app.queue(name).pause()
        with TestClient(app.dashboard(open_to_all=True)) as site:
            pages = [site.get(f"/admin/workers/{path}range={chosen}").text for chosen in ("", "7d", "24h", "1h")]

    names = list(ages)
    assert [[name for name in names if name in page] for page in pages] == [names, names[1:], names[2:], names[3:]]
