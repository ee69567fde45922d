"""Test that the secrets of an alert channel are masked in the replies of its service."""

import pytest

from relet.errors import UsageError
from relet.rules.monitoring.alerts import Destination, destination_of

KEY = "R0uting" * 4 + "Key1"


@pytest.mark.parametrize(
    ("destination", "secret"),
    [
        (Destination("email", "smtp://ann:p%40ss%2Fword@mail.invalid"), "p@ss/word"),
        (Destination("pagerduty", "https://events.invalid/v2", KEY), KEY),
        (Destination("slack", "https://hooks.invalid/in/Xk29sPq81LmZ"), "Xk29sPq81LmZ"),
        (Destination("slack", "https://hooks.invalid/in?sig=Xk29sPq81LmZ&v=1"), "Xk29sPq81LmZ"),
    ],
    ids=["encoded password", "routing key", "path", "query"],
)
def test_secret_is_masked_in_the_response_of_an_alert_service(destination: Destination, secret: str) -> None:
    assert destination.without_secrets(f"refused {secret} in a request") == "refused *** in a request"


@pytest.mark.parametrize(
    "url",
    [
        "https://mail.invalid",
        "smtp://",
        "smtp://mail.invalid:0",
        "smtp://mail.invalid/inbox",
        "smtp://mail.invalid?tls=0",
        "smtp://mail.invalid#a",
    ],
)
def test_unusable_mail_server_url_is_refused(url: str) -> None:
    with pytest.raises(UsageError, match="mail server's URL"):
        destination_of("email", url, ["ann@example.com"], "", "")


def test_only_an_email_alert_channel_accepts_a_sender_address() -> None:
    with pytest.raises(UsageError, match="sender"):
        destination_of("slack", "https://hooks.invalid/in", [], "ann@example.com", "")
