"""An alert with a very long text still fits the limits of the service that receives it."""

from relet.outbound.alerts import Source, chat_message
from relet.rules.monitoring.alerts import Alert

DISCORD_LIMIT = 2_000


def test_long_chat_alert_is_truncated_but_keeps_its_link():
    alert = Alert("dead_letters", "warning", "&" * 5_000, "<" * 5_000, "/dead", since_at=0)
    source = Source("store", "https://jobs.invalid")
    message, included = chat_message([alert, alert], source)
    assert included == 1
    assert len(message["text"]) <= DISCORD_LIMIT
    assert source.link(alert) in message["text"]
