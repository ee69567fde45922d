"""When alerts are sent, and what happens when a service or a sender fails."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from relet.clock import SystemClock
from relet.maintain.alert_round import HOLD_US, AlertRound
from relet.rules.monitoring.alerts import FLOOD_KEY, MAX_ALERTS_PER_HOUR, Alert, AlertState, Destination, Severity
from relet.runtime.events import silent
from relet.settings import Settings
from relet.store.port.pending_work import PendingWork
from tests.problems import incidents
from tests.problems.incidents import Shop
from tests.problems.services import ROUTING_KEY, bodies, chat_entries
from tests.store.beds import Bed
from tests.support.receiver import Receiver, first, status
from tests.support.units import DAY, MINUTE, SECOND


@pytest.fixture
def chat(shop: Shop) -> Iterator[Receiver]:
    with Receiver() as receiver:
        shop.app.alerts.add("slack", receiver.url)
        yield receiver


def labels(chat: Receiver) -> list[str]:
    return [entry.split()[0].strip("*:") for entry in chat_entries(chat)]


def problem(key: str, severity: Severity = "warning") -> Alert:
    return Alert(key, severity, key, "", "", 0)


def test_problem_that_ends_within_half_a_minute_sends_no_alert():
    state = AlertState()
    for seconds in range(0, 600, 15):
        state.observe([problem("a")] if seconds % 60 < 30 else [], (), "warning", seconds * SECOND)
    assert state.unsent == []


@pytest.mark.parametrize("period", [3, 10, 25])
def test_flapping_problem_sends_only_two_alerts_in_a_day(period: int):
    state = AlertState()
    for minute in range(25 * 60):
        is_present = minute // period % 2 == 0 and minute < 24 * 60
        state.observe([problem("a")] * is_present, (), "warning", minute * MINUTE)
    assert [alert.ended_at is None for alert in state.unsent] == [True, False, True, False]


def test_alerts_over_the_hourly_limit_are_delayed_unless_they_are_critical():
    state = AlertState()
    flood = [problem(f"w{number}") for number in range(MAX_ALERTS_PER_HOUR + 5)]
    for minute in range(59):
        state.observe([problem("c", "critical")] * (minute > 9) + flood, (), "warning", minute * MINUTE)
    assert [alert.key for alert in state.unsent[MAX_ALERTS_PER_HOUR:]] == [FLOOD_KEY, "c"]
    state.unsent.clear()
    for minute in range(60, 65):
        state.observe(flood, {"c"}, "warning", minute * MINUTE)
    assert [alert.key for alert in state.unsent] == [*(alert.key for alert in flood[-5:]), FLOOD_KEY]


@pytest.mark.slow
def test_escalation_from_warning_to_critical_alerts_each_channel_once(shop: Shop, chat: Receiver):
    with Receiver() as urgent, Receiver(status(202)) as pagerduty:
        shop.app.alerts.add("slack", urgent.url, name="urgent", severity="critical")
        shop.app.alerts.add("pagerduty", ROUTING_KEY, severity="warning", events_url=pagerduty.url)
        repairs = [incidents.job_dies(shop) for _ in range(5)]
        shop.check_alerts(7)
        repairs[0]()
        shop.check_alerts(2)

    assert labels(chat) == ["Warning", "Critical", "Resolved"]
    assert labels(urgent) == ["Critical", "Resolved"]
    events = bodies(pagerduty)
    assert [event.get("payload", {}).get("severity") for event in events] == ["warning", "critical", None]
    assert len({event["dedup_key"] for event in events}) == 1


def test_flapping_severity_sends_only_one_critical_alert():
    state = AlertState()
    for minute in range(60):
        state.observe([problem("a", "critical" if minute // 3 % 2 else "warning")], (), "warning", minute * MINUTE)
    assert [alert.severity for alert in state.unsent] == ["warning", "critical"]


def test_brief_rise_in_severity_does_not_send_a_second_alert():
    state = AlertState()
    for seconds in range(0, 600, 15):
        state.observe([problem("a", "critical" if seconds % 60 == 45 else "warning")], (), "warning", seconds * SECOND)
    assert [alert.severity for alert in state.unsent] == ["warning"]


@pytest.mark.slow
def test_critical_only_channel_is_alerted_each_time_a_problem_becomes_critical(shop: Shop, chat: Receiver):
    shop.app.alerts.add("slack", chat.url, severity="critical")
    shop.stop_worker()
    cancel = shop.add()
    shop.check_alerts(6)
    cancel()
    shop.check_alerts(2)
    shop.add()
    shop.check_alerts(6)
    assert labels(chat) == ["Critical", "Resolved", "Critical"]


@pytest.mark.slow
def test_critical_only_channel_hears_that_a_task_with_dead_letters_succeeds_again(shop: Shop, chat: Receiver):
    shop.app.alerts.add("slack", chat.url, severity="critical")
    for _ in range(5):
        incidents.job_dies(shop)
    shop.check_alerts(6)
    shop.broken.clear()
    shop.add("post")
    shop.run("post")
    shop.check_alerts(2)
    assert "still listed, with the lower severity warning" in chat_entries(chat)[1]


@pytest.mark.slow
def test_problem_hidden_by_a_bigger_one_is_not_reported_as_resolved(shop: Shop, chat: Receiver):
    incidents.gpu_is_missing(shop)
    shop.check_alerts(6)
    shop.stop_worker()
    shop.check_alerts(4)
    assert labels(chat) == ["Critical", "Critical"]


@pytest.mark.slow
def test_alert_and_recovery_message_arrive_in_order_after_the_chat_service_was_down(shop: Shop, chat: Receiver):
    shop.app.alerts.add("slack", chat.url, severity="critical")
    chat.reply = status(500, text="rollup_error")
    repair = incidents.queue_is_paused(shop)
    shop.check_alerts(6)
    repair()
    shop.check_alerts(4)
    assert [one.what for one in shop.problems()] == ["alerts to channel slack are failing: answered 500 rollup_error"]
    chat.reply = status(200)
    chat.received.clear()

    shop.check_alerts(3)

    assert labels(chat) == ["Critical", "Resolved"]
    assert shop.problems() == []


def test_alert_is_resent_only_after_the_retry_after_delay_of_the_chat_service(shop: Shop, chat: Receiver):
    chat.reply = first(429, "retry-after: 180")
    incidents.backup_is_disabled(shop)
    shop.check_alerts(4)
    assert len(chat.received) == 1
    shop.check_alerts(1)
    assert len(chat.received) == 2


def test_another_process_sends_the_alerts_when_the_first_process_stalls(shop: Shop, chat: Receiver):
    incidents.backup_is_disabled(shop)
    shop.check_alerts(1)
    shop.advance(MINUTE)
    token = shop.ids.session()
    stale = shop.store.claim_alert_channel("slack", token, HOLD_US)
    assert stale is not None
    assert shop.store.claim_alert_channel("slack", shop.ids.session(), HOLD_US) is None

    shop.check_alerts(2)

    assert labels(chat) == ["Warning"]
    assert not shop.store.save_alert_state("slack", token, stale, 0)


def test_alerts_are_still_sent_after_the_clock_is_set_back(shop: Shop, chat: Receiver):
    incidents.backup_is_disabled(shop)
    shop.check_alerts(1)
    shop.bed.jump(-DAY)
    assert PendingWork.ALERTS in shop.store.pending_work(0, 0)
    shop.check_alerts(2)
    assert labels(chat) == ["Warning"]


def test_store_asks_workers_to_check_for_alerts_only_when_a_check_is_due(shop: Shop, chat: Receiver):
    assert PendingWork.ALERTS in shop.store.pending_work(0, 0)
    shop.check_alerts(1)
    assert PendingWork.ALERTS not in shop.store.pending_work(0, 0)
    shop.app.alerts.delete("slack")
    shop.advance(DAY)
    assert PendingWork.ALERTS not in shop.store.pending_work(0, 0)


def test_alert_redacts_passwords_and_defuses_chat_mentions_in_the_error_text(shop: Shop, chat: Receiver):
    incidents.breaker_opens(shop, error="OSError: <!channel> @here postgresql://shop:hunter2@db/shop")
    shop.advance(5 * MINUTE)
    shop.check_alerts(2)
    (entry,) = chat_entries(chat)
    assert "&lt;!channel&gt; @\u200bhere" in entry
    assert "hunter2" not in entry


def test_encryption_keeps_job_errors_out_of_alerts_and_protects_channel_urls(bed: Bed):
    with closing(Shop(bed, keys="A" * 43)) as shop, Receiver() as chat, closing(shop.app.open_store()) as with_key:
        without_key, shop.store = shop.store, with_key
        shop.app.alerts.add("slack", chat.url)
        incidents.breaker_opens(shop, error="LookupError: patient Ann")
        assert "patient Ann" in shop.problems()[0].what
        for _ in range(2):
            shop.advance(5 * MINUTE)
            for store in (without_key, with_key):
                AlertRound(store, shop.app.settings, shop.clock, silent).run()

    (entry,) = chat_entries(chat)
    stored = str(bed.rows("select * from relet.alert_channel"))
    assert "patient Ann" not in entry + stored
    assert chat.url not in stored


def test_alert_about_a_failed_undo_stays_open_when_more_jobs_fail(
    shop: Shop, chat: Receiver, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("relet.maintain.alert_round.COUNT_CAP", 3)
    incidents.undo_fails(shop)
    shop.check_alerts(2)
    for _ in range(3):
        incidents.job_dies(shop)
    shop.check_alerts(3)
    assert labels(chat) == ["Critical", "Warning"]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["cluster"])
def test_cluster_sends_each_alert_only_once_across_its_nodes(bed: Bed):
    stores = [bed.open(), bed.open()]
    settings = Settings.load({"webhook_allow": "127.0.0.1"}, env={})
    with Receiver() as chat:
        stores[0].put_alert_channel("slack", Destination("slack", chat.url), "info", "https://jobs.example", "ann")
        stores[0].pause_queue("mail", "ann", "", None)
        for _ in range(4):
            bed.advance(MINUTE)
            stores.reverse()
            for store in stores:
                AlertRound(store, settings, SystemClock(), silent).run()
    assert labels(chat) == ["Info"]
