"""The jobs that Celery's messages become, and the result backend. No worker runs here."""

import json
from base64 import b64encode
from datetime import UTC, datetime
from types import SimpleNamespace

import psycopg
import pytest
from celery import signals
from celery.exceptions import TimeoutError as CeleryTimeoutError
from kombu import Queue
from kombu.common import Broadcast
from starlette.testclient import TestClient

from relet.contrib.celery import Celery
from relet.contrib.celery.jobs import limits_of
from relet.contrib.celery.messages import unpack
from relet.errors import PayloadError, UsageError
from relet.web.pages.page import ROOT
from tests.support.waiting import until


def test_routes_and_eta_reach_the_job(shop):
    eta = datetime(2040, 1, 1, tzinfo=UTC)
    routed = shop.job(shop.tasks.routed.apply_async(eta=eta)).info()
    by_topic = shop.job(shop.tasks.add.apply_async((1, 2), exchange="news", routing_key="feed.a.b")).info()

    assert (routed.queue, routed.run_at, by_topic.queue) == ("mail", eta, "feeds")


@pytest.mark.parametrize(("broker", "is_higher"), [("redis://broker.invalid", False), ("amqp://broker.invalid", True)])
def test_priority_keeps_the_order_of_the_old_broker(shop, broker, is_higher):
    shop.celery.conf.broker_url = broker
    two, five = (shop.job(shop.tasks.routed.apply_async(priority=n)).info().priority for n in (2, 5))

    assert (five > two) is is_higher


@pytest.mark.parametrize("serializer", ["json", "pickle"])
def test_dashboard_finds_a_celery_id_and_shows_redacted_arguments(shop, serializer):
    result = shop.tasks.echo.apply_async(("annika", "hunter2"), serializer=serializer, task_id="login-7")
    job = shop.job(result)
    assert job.info().args == {"user": "annika", "password": "hunter2"}

    with TestClient(shop.relet.dashboard(open_to_all=True, hosts=["testserver"])) as browser:
        pages = [browser.get(ROOT + path) for path in ("/jobs?q=login-7", "/jobs/login-7", "/jobs")]

    assert [page.url.path for page in pages[:2]] == [f"{ROOT}/jobs/{job.id}"] * 2
    for page in pages:
        assert "annika" in page.text
        assert not any(hidden in page.text for hidden in ("hunter2", "__message__", "root_id"))


def test_arguments_that_cannot_be_redacted_are_not_shown(shop):
    unnamed = shop.celery.send_task("other.login", ["hunter2"])
    concealed = shop.tasks.add.apply_async(("hunter", "2"), argsrepr="(hidden)")

    assert [shop.job(each).info().args for each in (unnamed, concealed)] == [{"args": ["<str>"]}, {"args": "(hidden)"}]


@pytest.mark.parametrize(
    ("args", "kwargs", "copies"),
    [
        (("once", 1.5), {}, 1),
        ([["once", None]], {"more": {"é": True}}, 1),
        ((), {"user": "once"}, 1),
        ((("once", 1),), {}, 2),
        (("once" + "x" * 2000,), {}, 2),
        (("once", datetime(2040, 1, 1, tzinfo=UTC)), {}, 2),
    ],
)
def test_worker_gets_the_headers_that_were_sent_although_fewer_are_stored(shop, args, kwargs, copies):
    sent = {}

    def note(headers, **_):
        sent.update(headers)

    signals.after_task_publish.connect(note)
    result = shop.tasks.echo.apply_async(args, kwargs)
    signals.after_task_publish.disconnect(note)
    (row,) = shop.celery.relet_adapter.bridge.jobs_of(result.id)

    assert unpack(row.args, row.queue).headers == sent
    assert row.args.count("once") == copies
    assert not any(word in row.args for word in ("shadow", "errbacks", "utf-8"))


def test_repr_that_hides_an_argument_is_kept(shop):
    def hide(headers, **_):
        headers["kwargsrepr"] = "{'password': '***'}"

    signals.before_task_publish.connect(hide)
    result = shop.tasks.echo.apply_async(["hunter1"], {"password": "hunter2"}, argsrepr="(hidden)")
    by_receiver = shop.tasks.echo.delay(password="hunter2")
    signals.before_task_publish.disconnect(hide)

    rows = [shop.celery.relet_adapter.bridge.jobs_of(each.id)[0] for each in (result, by_receiver)]
    headers = [unpack(row.args, row.queue).headers for row in rows]
    assert [(each["argsrepr"], each["kwargsrepr"]) for each in headers] == [
        ("(hidden)", "{'password': '***'}"),
        ("()", "{'password': '***'}"),
    ]


def test_edited_preview_is_refused(shop):
    result = shop.tasks.add.apply_async((1, 2), serializer="pickle")
    (row,) = shop.celery.relet_adapter.bridge.jobs_of(result.id)

    with pytest.raises(PayloadError, match="cannot be edited"):
        unpack(row.args.replace('"x":1', '"x":5', 1), row.queue)


def test_own_serializer_shows_only_names_and_types(shop):
    result = shop.tasks.add.apply_async(("private",), {"y": 2}, serializer="reversed")

    assert shop.job(result).info().args == {"x": "<str>", "y": "<int>"}


def test_channel_reports_queue_lengths_as_redis_does(shop):
    shop.tasks.add.delay(1, 2)
    client = shop.celery.broker_connection().channel().client

    assert (client.llen("celery"), client.llen("mail")) == (1, 0)


def test_native_task_does_not_silently_end_a_canvas(shop):
    with pytest.raises(UsageError, match="native"):
        shop.celery.send_task("shop.double", [1], link=shop.tasks.add.s(1))


def test_explicit_max_payload_applies(shop):
    shop.relet.settings = shop.relet.settings.override({"max_payload": "2K"})

    with pytest.raises(PayloadError, match="max_payload"):
        shop.tasks.echo.delay("x" * 3000)


def test_eager_mode_creates_no_job(shop):
    shop.celery.conf.task_always_eager = True

    assert (shop.tasks.add.s(1, 2) | shop.tasks.add.s(3)).delay().get() == 6
    assert shop.relet.jobs.list() == []
    assert any("task_always_eager" in each.found for each in shop.celery.relet_adapter.findings())


def test_revoke_and_purge_need_no_worker(shop):
    first, *_ = [shop.tasks.add.delay(n, n) for n in range(3)]

    first.revoke()

    assert first.state == "REVOKED"
    with shop.celery.connection() as connection:
        assert connection.default_channel.queue_declare("celery", passive=True).message_count == 2
    assert shop.celery.control.purge() == 2
    assert shop.celery.control.inspect().ping() is None


def test_purge_of_a_queue_named_webhooks_spares_relets_messages(shop):
    shop.celery.conf.task_queues = [Queue("celery"), Queue("webhooks")]
    app = shop.celery.relet_adapter.bridge.app
    app.webhooks.add("https://hooks.invalid/in", ["job.dead"], name="pager")
    app.webhooks["pager"].test()

    assert shop.celery.control.purge() == 0
    with shop.celery.connection() as connection:
        assert connection.default_channel.queue_purge("webhooks") == 0
    shop.tasks.add.apply_async((1, 2), queue="webhooks")
    assert shop.celery.control.purge() == 1


def test_unsupported_calls_say_what_to_do(shop):
    shop.celery.conf.task_queues = [Broadcast("everyone")]

    with pytest.raises(UsageError, match="queue of its own"):
        shop.tasks.add.apply_async((1, 2), queue="everyone")
    with pytest.raises(UsageError, match="ids of the tasks"):
        shop.celery.control.revoke_by_stamped_headers({"order": 1})


def test_results_expire(shop):
    backend = shop.celery.backend
    backend.mark_as_done("kept", 1)
    backend.expires = -1
    backend.mark_as_done("expired", 1)

    assert [backend.get_state(each) for each in ("kept", "expired")] == ["SUCCESS", "PENDING"]
    bridge = shop.celery.relet_adapter.bridge
    assert [bridge.change(lambda store: store.prune_adapter_rows(1)) for _ in range(2)] == [True, False]


def test_chord_counts_a_repeated_member_once(shop):
    backend = shop.celery.backend
    backend.set_chord_size("group", 2)

    for index in (1, 1, 0, 0):
        member = SimpleNamespace(id=f"member-{index}", group="group", group_index=index, chord=shop.tasks.total.s())
        backend.on_chord_part_return(member, "SUCCESS", index)

    assert [job.args for job in shop.relet.jobs.list()] == [{"numbers": [0, 1]}]


def test_chord_includes_the_members_that_an_earlier_release_has_ended(shop, monkeypatch):
    monkeypatch.setattr("relet.store.jobs.adapters.MIN_COUNTED_AT_ONCE", 2)
    backend = shop.celery.backend
    backend.set_chord_size("group", 7)

    def end_as_earlier_release(index):
        member = b64encode(json.dumps([index, f"member-{index}", "SUCCESS", index]).encode()).decode()
        shop.celery.relet_adapter.bridge.put("celery-chord-ended-group", member, field=f"member-{index}")

    for earlier, index in ((0, 1), (1, 2), (3, 0), (2, 4), (5, 6), (5, 6)):
        end_as_earlier_release(earlier)
        member = SimpleNamespace(id=f"member-{index}", group="group", group_index=index, chord=shop.tasks.total.s())
        backend.on_chord_part_return(member, "SUCCESS", index)

    assert [job.args for job in shop.relet.jobs.list()] == [{"numbers": list(range(7))}]


def test_later_state_replaces_any_state_but_a_success(shop):
    backend = shop.celery.backend
    seen = []

    for state in ("STARTED", "SUCCESS", "STARTED"):
        for task_id in ("one", "other"):  # In turns, so that each write is first tried as its task's first.
            backend.store_result(task_id, state.lower(), state)
        seen.append(backend.get_result("one"))

    assert seen == ["started", "success", "success"]


@pytest.mark.parametrize("timeout", [0.0001, 0.01])
def test_wait_for_a_result_times_out(shop, timeout):
    with pytest.raises(CeleryTimeoutError):
        shop.celery.AsyncResult("unknown").get(timeout)


@pytest.mark.parametrize(("given", "rate"), [("10/m", "10/min"), (5, "5/s"), ("0.5/s", "1/2s")])
def test_rate_limit_becomes_a_limit(shop, given, rate):
    (limit,) = limits_of(SimpleNamespace(name="shop.add", rate_limit=given, app=shop.celery))

    assert [str(each) for each in limit.rule.rates] == [rate]


@pytest.mark.slow
def test_first_send_imports_neither_relet_nor_a_driver(shop):
    program = "import sys, shop; before = {*sys.modules}; shop.add.delay(1, 2); print(*sys.modules.keys() - before)"

    imported = shop.folder().python("-c", program).split()

    assert [name for name in imported if name.startswith(("relet", "psycopg", "apsw", "sqlite3"))] == []


def test_closing_an_application_closes_its_connection(migrated_pg_url):
    with Celery(relet=migrated_pg_url, set_as_current=False) as celery, psycopg.connect(migrated_pg_url) as watcher:
        watcher.autocommit = True
        others = "select pid from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()"
        before = set(watcher.execute(others))
        celery.send_task("shop.add")
        (opened,) = set(watcher.execute(others)) - before

        celery.close()

        until(lambda: opened not in set(watcher.execute(others)))


def test_backend_accepts_text_keys(shop):
    backend = shop.celery.backend

    backend.set("probe", "up")

    assert (backend.get("probe"), backend.mget([b"probe", "other"])) == (b"up", [b"up", None])
    backend.delete("probe")
    assert backend.get(b"probe") is None


def test_declaring_a_queue_counts_its_ready_jobs_and_its_workers(shop):
    shop.tasks.add.delay(1, 2)
    shop.tasks.add.apply_async((1, 2), countdown=3600)
    reported = []
    with shop.celery.connection() as connection:
        channel = connection.default_channel
        with shop.relet.worker(queues={"mail": 1}):
            until(lambda: channel.queue_declare("mail", passive=True) == ("mail", 0, 1))

            assert Queue("celery")(channel).queue_declare() == ("celery", 1, 0)
        assert channel.queue_declare("mail") == ("mail", 0, 0)
        Queue("celery", on_declared=lambda *counts: reported.append(counts))(channel).declare()

    assert reported == [("celery", 1, 0)]


def test_declaring_a_queue_asks_the_store_only_if_the_answer_is_used(tmp_path):
    (tmp_path / "jobs.db").write_text("This is not a database.")
    with (
        Celery(relet=f"sqlite:///{tmp_path}/jobs.db", set_as_current=False) as celery,
        celery.connection() as connection,
    ):
        queue = Queue("celery")(connection.default_channel)

        assert queue.declare() == "celery"
        with pytest.raises(ConnectionError):
            queue.queue_declare()
