"""`relet webhooks` adds, shows, tests and disables webhooks, rotates their secrets and redelivers messages."""

from __future__ import annotations

from relet.records import Delivery, DeliveryTry, WebhookInfo
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms
from tests.support.stored_values import WEBHOOK_QUEUE, WEBHOOK_TASK

URL = "https://example.com/hook"


def add(cli: Cli) -> str:
    secret: str = cli("webhooks", "add", URL, "-e", "job.dead", "--queue", "mail", "--json").json["secret"]
    return secret


def test_webhook_secret_is_shown_only_when_it_is_created_or_rotated(cli: Cli, shop: SampleStore) -> None:
    assert "no webhooks yet" in cli("webhooks", "ls").err
    secret = add(cli)
    assert secret.startswith("whsec_")
    assert cli("webhooks", "add", URL, "-e", "*", "--json").json["secret"] is None
    for words in (("ls",), ("show", "example.com"), ("ls", "--json"), ("show", "example.com", "--json")):
        assert secret not in cli("webhooks", *words).out
    rotated = cli("webhooks", "rotate", "example.com", "--keep", "1h")
    assert rotated.out.startswith("whsec_")
    assert secret not in rotated.out


def test_json_output_matches_documented_schema(cli: Cli, shop: SampleStore) -> None:
    add(cli)
    (hook,) = cli("webhooks", "ls", "--json").json["webhooks"]
    assert conforms(hook, WebhookInfo)
    assert (hook["name"], hook["events"], hook["queues"], hook["active"]) == (
        "example.com",
        ["job.dead"],
        ["mail"],
        True,
    )
    (sent,) = cli("webhooks", "test", "example.com", "--json").json["deliveries"]
    assert conforms(sent, Delivery)
    delivery_id = bytes.fromhex(sent["id"].replace("-", ""))
    shop.fail_delivery(delivery_id, 503, "busy")
    found = cli("webhooks", "deliveries", sent["id"], "--json").json
    assert all(conforms(each, DeliveryTry) for each in found["attempts"])
    assert [each["status"] for each in found["attempts"]] == [503]
    assert "answered 503" in cli("webhooks", "deliveries", sent["message"]).out


def test_webhook_can_be_disabled_enabled_again_and_removed(cli: Cli, shop: SampleStore) -> None:
    add(cli)
    (hook,) = cli("webhooks", "disable", "example.com", "--reason", "moved", "--json").json["webhooks"]
    assert (hook["active"], hook["disable_reason"]) == (False, "moved")
    assert "already" in cli("webhooks", "disable", "example.com").err
    assert cli("webhooks", "enable", "example.com", "--json").json["webhooks"][0]["active"] is True
    assert cli("webhooks", "rm", "example.com").status == 0
    assert cli("webhooks", "show", "example.com").status == 3


def test_redeliver_command_resends_a_failed_webhook_delivery_but_refuses_a_pending_one(
    cli: Cli, shop: SampleStore
) -> None:
    add(cli)
    (sent,) = cli("webhooks", "test", "example.com", "--json").json["deliveries"]
    assert cli("webhooks", "redeliver", sent["id"]).status == 4
    shop.store.cancel(bytes.fromhex(sent["sender_id"].replace("-", "")), "", "ann", 0)
    (again,) = cli("webhooks", "redeliver", sent["id"], "--json").json["deliveries"]
    assert (again["id"], again["state"], again["sender_id"] == sent["sender_id"]) == (sent["id"], "pending", False)
    (job,) = cli("jobs", "ls", "--queue", WEBHOOK_QUEUE, "--state", "ready", "--json").json["jobs"]
    assert job["task"] == WEBHOOK_TASK
    assert cli("webhooks", "redeliver", "01a2130b-496a-7000-9324-3c5482b8d1b3").status == 3


def test_misspelled_event_or_webhook_name_and_non_http_url_are_rejected(cli: Cli, shop: SampleStore) -> None:
    assert "did you mean 'job.dead'" in cli("webhooks", "add", URL, "-e", "job.deed").err
    assert cli("webhooks", "add", "ftp://example.com", "-e", "*").status == 2
    add(cli)
    assert "Did you mean 'example.com'?" in cli("webhooks", "show", "exampel.com").err
