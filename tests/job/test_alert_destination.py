"""Test that the secrets of an alert channel are masked in the replies of its service."""

import pytest

from relet.job.alert_destination import Destination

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
def test_secret_that_a_reply_quotes_is_masked(destination: Destination, secret: str) -> None:
    assert destination.without_secrets(f"refused {secret} in a request") == "refused *** in a request"
