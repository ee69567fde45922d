"""Test when lost jobs are an outage, and when they are a burst or only a few."""

from operator import attrgetter

import pytest

from relet.clock import MINUTE
from relet.rules.monitoring.health import CRITICAL_SHARE, Outcomes, lasting_loss

NINE_IN_TEN = dict.fromkeys(range(7), (9, 1))


@pytest.mark.parametrize(
    ("minutes", "since"),
    [
        pytest.param(NINE_IN_TEN, 0, id="nine in ten"),
        pytest.param(dict.fromkeys(range(7), (4, 1)), 0, id="four in five"),
        pytest.param(dict.fromkeys(range(7), (3, 1)), None, id="three in four"),
        pytest.param(dict.fromkeys(range(6), (9, 1)), None, id="too short"),
        pytest.param(dict.fromkeys(range(0, 200, 40), (1, 0)), 0, id="five rare jobs"),
        pytest.param(dict.fromkeys(range(0, 160, 40), (1, 0)), None, id="four rare jobs"),
        pytest.param({0: (9, 0), 30: (9, 0)}, None, id="two bursts"),
        pytest.param({-90: (9, 0), 0: (9, 0), 1: (9, 0), 2: (9, 0)}, None, id="a burst after an old one"),
        pytest.param(dict.fromkeys(range(7), (1, 1)) | {0: (900, 0)}, None, id="a burst and then half"),
        pytest.param({-1: (1, 99)} | NINE_IN_TEN, 0, id="one loss before the outage"),
        pytest.param(NINE_IN_TEN | {7: (0, 1)}, 0, id="one success"),
        pytest.param(NINE_IN_TEN | {7: (0, 1), 8: (0, 1)}, None, id="recovered"),
    ],
)
def test_loss_must_be_large_lasting_and_still_going_on(minutes: dict[int, tuple[int, int]], since: int | None) -> None:
    periods = [Outcomes((100 + at) * MINUTE, MINUTE, succeeded, dead, 0) for at, (dead, succeeded) in minutes.items()]
    loss = lasting_loss(periods, attrgetter("dead"), CRITICAL_SHARE, 5 * MINUTE)
    assert (loss and loss.since_at // MINUTE - 100) == since
