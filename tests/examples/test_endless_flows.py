"""Test the example flows that run in rounds: the chat session and the subscription."""

import pytest

from examples.flows import chat, gateway, subscription
from relet.testing import relet_test

pytestmark = pytest.mark.slow


def test_chat_example_answers_each_message_once_even_when_its_flow_restarts(monkeypatch):
    monkeypatch.setattr(chat, "MESSAGES_PER_ROUND", 2)
    with relet_test(chat.app) as t:
        job = chat.session.enqueue("7", [])
        for text in "abccde":
            chat.post("7", text, message_id=text)
            t.run_until_idle()
        t.play("2h")
        assert job.result(0)[1::2] == ["Welcome! You wrote: a", *(f"You wrote: {text}" for text in "bcde")]
        assert t.streamed(job) == "".join(job.result(0)[1::2])


def test_subscription_charges_each_month_once_until_it_is_cancelled(tmp_path, monkeypatch):
    monkeypatch.setenv("GATEWAY_DB", str(tmp_path / "gateway.db"))
    with relet_test(subscription.app) as t:
        job = subscription.subscription.enqueue("ann", 900)
        t.crash(subscription.subscription, at="charge")
        t.play("70d")
        subscription.app.emit("cancelled:ann")
        t.play("70d")
        assert (job.result(0), gateway.balance()) == (3, 2700)
