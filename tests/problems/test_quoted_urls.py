"""Test that the text of a problem, which alerts send out, shows only the host of a URL."""

import pytest

from relet.formats.redact import HIDDEN
from relet.operations.problems.find import describe_problem
from relet.operations.problems.kinds import Kind, Problem


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        ("(for url: https://a.example/b?sp=r&sig=SECRET)", "(for url: https://a.example/…)"),
        ("for url 'https://a.example:8443?key=SECRET'.", "for url 'https://a.example:8443/…'."),
        ("wss://SECRET@a.example and http://[::1]/bot1:SECRET/send", "wss://a.example and http://[::1]/…"),
        (f"https://a.example/b?token={HIDDEN} refused", "https://a.example/… refused"),
        ("amqp://ann:SEC/RET@a.example/b", "amqp://a.example/…"),
        ("retries exceeded with url: /T1/SECRET (Caused by", "retries exceeded with url: /… (Caused by"),
        ("sqlite+stdlib:///jobs.db to postgresql://db/shop", "sqlite+stdlib:///jobs.db to postgresql://db/shop"),
    ],
)
def test_urls_are_cut_down_to_their_hosts(error: str, shown: str) -> None:
    fields = (Kind.SCHEDULE_FAILING, "backup", "warning", error, "", 0, "/")
    info = describe_problem(Problem(*fields, effects=(Problem(*fields),)))
    assert (info.what, *info.effects) == (shown, shown)
