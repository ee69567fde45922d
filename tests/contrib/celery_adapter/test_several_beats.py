"""Beats that share a store send each due task once, and continue each other's intervals."""

from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest
from celery import Celery, beat, current_app, signals
from celery.schedules import crontab

from relet import App
from tests.contrib.celery_adapter.deployment import LOADER, deployed
from tests.support.waiting import until

DAILY = {"bill": {"task": "bill", "schedule": timedelta(days=1)}}


class Site:
    """Starts Beats in this process, each with a file of its own as in a container. They share a manual clock."""

    def __init__(self, url, folder, stack):
        self.now = datetime(2030, 1, 1, 12, tzinfo=UTC)
        self.app = stack.enter_context(App(url))
        self._folder = folder
        self._stack = stack
        self._started = 0

    def start(self, schedule, scheduler="celery.beat:PersistentScheduler", file=None, main="shop", **settings):
        celery = self._stack.enter_context(Celery(main, loader=LOADER, set_as_current=False))
        celery.conf.update(beat_schedule=schedule, result_expires=None, **settings)
        celery.now = lambda: self.now.astimezone(celery.timezone)
        celery.set_current()
        assert celery.loader  # This creates `celery.relet`.
        celery.relet.settings = celery.relet.settings.override({"url": self.app.url})
        self._started += 1
        service = beat.Service(
            celery, scheduler_cls=scheduler, schedule_filename=str(self._folder / f"{file or self._started}")
        )
        signals.beat_init.send(sender=service)
        self._stack.callback(service.sync)
        self.tick(service)
        return service

    def tick(self, *services, hours=0):
        self.now += timedelta(hours=hours)
        for service in services * 3:
            service.app.set_current()  # Entries that are read from the file take their clock from it.
            service.scheduler.tick()

    @property
    def sent(self):
        return sorted(job.task for job in self.app.jobs.list())


@pytest.fixture
def site(shared_url, tmp_path, monkeypatch):
    monkeypatch.setattr("relet.contrib.celery.hosted.adapter.BeatHeartbeat.watch", lambda *_: None)  # It has a thread.
    with ExitStack() as stack:
        stack.callback(current_app._get_current_object().set_current)
        yield Site(shared_url, tmp_path, stack)


@pytest.mark.parametrize("schedule", [timedelta(days=1), crontab(0, 9)], ids=["interval", "crontab"])
def test_two_beats_send_each_due_task_once(site, schedule):
    entries = {"bill": {"task": "bill", "schedule": schedule}}
    old, new = (site.start(entries, timezone="Asia/Tokyo") for _ in range(2))
    for beats in [(old, new), (new, old), (old, new)]:
        site.tick(*beats, hours=24)
    assert site.sent == ["bill"] * 3


def test_beat_leaves_a_task_to_the_one_that_is_sending_it(site):
    old, new = site.start(DAILY), site.start(DAILY)
    send = old.scheduler.send_task
    old.scheduler.send_task = lambda *args, **options: site.tick(new) or send(*args, **options)
    site.tick(old, new, hours=24)
    assert site.sent == ["bill"]


def test_interval_outlasts_deploys_that_come_more_often(site):
    for _ in range(5):
        site.tick(site.start(DAILY), hours=10)
    assert site.sent == ["bill"]


def test_beats_with_different_entries_both_work(site):
    other = {"mail": {"task": "mail", "schedule": timedelta(days=1)}}
    site.tick(site.start(DAILY), site.start(other), hours=24)
    assert site.sent == ["bill", "mail"]


def test_celery_apps_with_equal_entries_each_send_their_own(site):
    site.tick(site.start(DAILY, main="shop"), site.start(DAILY, main="blog"), hours=24)
    assert site.sent == ["bill"] * 2


def test_entry_that_returns_after_a_month_waits_for_its_interval(site):
    site.start(DAILY)
    site.tick(site.start({}), hours=30 * 24)
    returned = site.start(DAILY)
    assert site.sent == []
    site.tick(returned, hours=24)
    assert site.sent == ["bill"]


class Rows(beat.Scheduler):
    """Reads its times from a database when it starts, as django-celery-beat's scheduler does."""

    def setup_schedule(self):
        self.add(name="bill", last_run_at=self.app.conf.last_runs[-1], **DAILY["bill"])

    def sync(self):
        if (last_run := self.schedule["bill"].last_run_at) > self.app.conf.last_runs[-1]:
            self.app.conf.last_runs.append(last_run)


def test_scheduler_with_its_own_database_works_in_one_beat_at_a_time(site):
    last_runs = [site.now]
    old, new = (site.start({}, Rows, last_runs=last_runs) for _ in range(2))
    site.tick(old, new, hours=24)
    old.sync()
    site.tick(new)
    assert site.sent == ["bill"]
    site.tick(new, hours=24)
    assert site.sent == ["bill"] * 2


@pytest.mark.slow
def test_real_beats_overlap(tmp_path):
    schedule = {"tick": {"task": "shop.process", "schedule": 1}}
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=True) as shop, ExitStack() as stack:
        shop.relet.open()
        for name in ("old", "new"):
            stack.enter_context(
                shop.folder(beat_schedule=schedule).running("-m", "celery", "-A", "shop", "beat", "-s", name)
            )
        until(lambda: all(any(tmp_path.glob(f"{name}*")) for name in ("old", "new")))
        before = len(shop.relet.jobs.list())
        until(lambda: len(shop.relet.jobs.list()) >= before + 4)
        times = sorted(job.created_at for job in shop.relet.jobs.list())
    assert times[-1] - times[0] > timedelta(seconds=len(times) - 2)
