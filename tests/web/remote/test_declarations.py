"""Test which limits apply when the web server and Python workers have different settings."""

from contextlib import ExitStack

import pytest

from relet import Limit
from relet.maintain.declarations import declare
from relet.rules.limits.limits import ROUTINES
from relet.store.port.values import SessionInfo
from relet.work.webhooks.worker import _sender_settings
from tests.store.beds import Bed
from tests.store.conftest import *  # noqa: F403  the store fixtures
from tests.store.helpers import news, put
from tests.support.units import HOUR
from tests.web.remote.test_turns import Site

pytestmark = pytest.mark.parametrize("engine", ["file", pytest.param("postgres", marks=pytest.mark.slow)])


@pytest.mark.parametrize("settings", [{}, {"queue_limits": "images=9", "max_concurrent_routines": "9"}])
def test_web_server_does_not_overwrite_queue_limits_set_by_a_worker(bed: Bed, settings: dict[str, str]):
    with ExitStack() as stack:
        site = Site(bed, stack, **settings)
        app, store = site.app, site.store
        app.queue("images", concurrency=9)

        @app.routine(name="tidy", every="1d")
        def tidy() -> None: ...

        worker = SessionInfo(app.ids.session(), "python", "host", 7, ("default",), ("tidy",))
        store.open_session(worker, HOUR)
        declare(store, app, app.settings.override({"queue_limits": "images=2", "max_concurrent_routines": 1}))
        for most in (3, 4):  # A limit that only the server declares follows the server's code.
            app.queue("videos", concurrency=most)
            site.open()
            assert store.insights.queue("videos").limit.rule.concurrency == most
            assert store.insights.queue("images").limit.rule.concurrency == 2
            assert store.insights.limit(ROUTINES).rule.concurrency == 1
            assert [gate[0] for gate in store.insights.schedule("tidy").definition.options.gates] == [ROUTINES]
            store.end_session(worker.id, "drained")
        assert not _sender_settings(app.settings).queue_limits, "the server's webhook sender would declare these limits"
        site.advance(3500)  # For an hour, the server assumes that the worker is only restarting.
        site.open()
        assert store.insights.queue("images").limit.rule.concurrency == 2
        site.advance(101)
        site.open()
        assert store.insights.queue("images").limit.rule.concurrency == 9


def test_job_that_was_enqueued_by_name_passes_its_limit_before_a_remote_worker_gets_it(bed: Bed):
    with ExitStack() as stack:
        site = Site(bed, stack)
        site.task(name="convert", limits=[Limit("converter", rate="2/day")])
        put(site.store, *news(5, task="convert", queue="images", args='{"path":"a"}'))
        session = site.open("convert")
        assert site.take(session) == []
        site.promote()

        assert [job["attempt"] for job in site.take(session)] == [1, 1]
