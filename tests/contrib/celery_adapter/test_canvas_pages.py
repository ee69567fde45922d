"""The dashboard shows the members of a chain, a group or a chord together."""

import re
import sqlite3
from contextlib import closing

import pytest
from celery import VERSION, chord, group
from starlette.testclient import TestClient

from relet.job.job import options_of
from relet.operations import related_jobs
from relet.rules.retention import Retention
from relet.store.port.values import SessionInfo
from relet.web.pages.page import ROOT
from relet.web.pages.timeline import MAX_ITEMS
from tests.contrib.celery_adapter.deployment import deployed
from tests.move.office import run_sql
from tests.support.units import DAY


def timeline(shop, task_id):
    """Search for a Celery id, and return the id of the job that is found and those in its timeline."""
    with TestClient(shop.relet.dashboard(open_to_all=True, hosts=["testserver"])) as browser:
        page = browser.get(f"{ROOT}/jobs", params={"q": task_id})
    rows = page.text.partition('<ol class="timeline">')[2].partition("</ol>")[0]
    return page.url.path.rpartition("/")[2], set(re.findall(r'/jobs/([\w-]+)"', rows))


def summary(shop, job_id):
    """Return what a job's page says about its chord."""
    with TestClient(shop.relet.dashboard(open_to_all=True, hosts=["testserver"])) as browser:
        page = browser.get(f"{ROOT}/jobs/{job_id}").text
    return re.sub(r"<.*?>", "", page.partition("part of a failed chord")[2].partition("</p>")[0])


def job_ids(shop):
    return {str(job.id) for job in shop.relet.jobs.list(limit=1000)}


def canvases(shop):
    add, total = shop.tasks.add, shop.tasks.total
    return [
        add.s(1, 1) | add.s(1) | add.s(1) | add.s(1),
        group(add.s(1, 1), add.s(1, 1) | add.s(1)),
        chord([add.s(1, 1), add.s(1, 1) | add.s(1)], total.s()),
        chord([add.s(1, 1), add.s(1, 1)], total.s() | add.s(1)),
        add.s(1, 1) | group(add.s(1), add.s(2)),
        add.s(1, 1) | group(add.s(1), add.s(2) | add.s(3)) | total.s() | add.s(1),
        group(add.s(1, 1), add.s(1, 1)) | group(total.s(), total.s()),
    ]


def test_links_of_a_canvas_are_kept_as_long_as_a_worker_keeps_its_jobs(shop):
    bridge = shop.celery.relet_adapter.bridge
    worker = SessionInfo(bytes(16), "billing", "test", 1, (), (), retention=Retention(90 * DAY))
    bridge.change(lambda store: store.open_session(worker, DAY))
    now = bridge.read(lambda store: store.now())

    result = group(shop.tasks.add.s(1, 1), shop.tasks.add.s(2, 2)).delay()

    links = run_sql(shop.relet.url, f"select expires_at from relet.adapter_value where key = 'related-{result.id}'")
    assert [expires_at > now + 90 * DAY for (expires_at,) in links] == [True, True]


@pytest.mark.slow
def test_returned_id_finds_a_canvas_before_and_after_it_runs(shop):
    sent = []
    for canvas in canvases(shop):
        before = job_ids(shop)
        result = canvas.delay()
        first_jobs = job_ids(shop) - before
        assert timeline(shop, result.id)[1] == first_jobs, canvas
        sent.append((result, first_jobs))

    shop.command("worker", "-A", "shop", "--burst", worker_pool="threads")

    shown = [timeline(shop, result.id)[1] for result, _ in sent]
    assert [len(each) for each in shown] == [4, 3, 4, 4, 3, 6, 4]
    assert [timeline(shop, min(first_jobs))[1] for _, first_jobs in sent] == shown


@pytest.mark.slow
def test_id_of_a_large_failed_chord_leads_to_its_dead_member(shop):
    members = [shop.tasks.add.s(n, n) for n in range(MAX_ITEMS + 5)]
    result = chord([*members, shop.tasks.add.s(1, "one")])(shop.tasks.total.s())

    shop.command("worker", "-A", "shop", "--burst", worker_pool="threads", status=1)

    (dead,) = (str(letter.id) for letter in shop.relet.dead.list())
    assert timeline(shop, result.id)[0] == dead
    assert dead in timeline(shop, result.parent[0].id)[1]


@pytest.mark.slow
def test_pages_of_a_failed_chord_sum_it_up(shop, monkeypatch):
    add, total = shop.tasks.add, shop.tasks.total
    members = [add.s(1, 1), add.s(1, 1) | add.s(1), add.s(1, "one") | add.s(1), add.s(2, 2)]
    # When Celery 5.4 fails a body that is a chain, it raises an error of its own, which fails the last member too.
    chord(members, total.s() | add.s(1) if VERSION >= (5, 5) else total.s()).delay()
    failed_chord = job_ids(shop)
    chord([add.s(1, 1), add.s(1, 1)], total.s()).delay()
    group(add.s(1, 1), add.s(1, "two")).delay()
    others = job_ids(shop) - failed_chord
    assert {summary(shop, job_id) for job_id in failed_chord} == {""}

    shop.command("worker", "-A", "shop", "--burst", worker_pool="threads", status=1)

    sentence = f"3 of 4 succeeded, and {total.name} has not run."
    assert {summary(shop, job_id) for job_id in failed_chord} == {f": {sentence}"}
    assert {summary(shop, job_id) for job_id in others} == {""}
    monkeypatch.setattr(related_jobs, "MAX_READ", 2)
    assert {summary(shop, job_id) for job_id in failed_chord} == {f": at most {sentence}"}


def test_task_outside_a_canvas_stores_no_links(shop):
    result = shop.tasks.add.delay(1, 1)
    shop.tasks.add.delay(2, 2)

    (row,) = shop.celery.relet_adapter.bridge.jobs_of(result.id)
    assert options_of(row.options).related_ids == ()
    assert timeline(shop, result.id)[1] == {str(shop.job(result).id)}


@pytest.mark.slow
def test_group_is_linked_inside_a_transaction_that_locks_sqlite(tmp_path):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db") as shop:
        shop.relet.open()
        with closing(sqlite3.connect(tmp_path / "jobs.db")) as connection, connection, shop.relet.bind(connection):
            connection.execute("begin immediate")
            result = group(shop.tasks.add.s(n, n) for n in range(2)).delay()

        assert len(timeline(shop, result.id)[1]) == 2
