"""Test that a worker reports the usage and cost of each run when the run ends."""

import logging
from decimal import Decimal
from typing import Any

import pytest

from relet.clock import SystemClock
from relet.job.job import Claim, Counters
from relet.logs.events import EventLogger
from relet.rules.costs.costs import Sums
from relet.store.port.values import JobUsage
from relet.work.runs.usage import UsageTotals
from tests.store.helpers import IDS


class Recorder:
    """Record emitted events."""

    def __init__(self) -> None:
        self.events: list[tuple[str, dict[str, Any]]] = []

    def __call__(self, event: str, /, **fields: Any) -> None:
        self.events.append((event, fields))


def claim_of(task: str) -> Claim:
    return Claim(IDS.job(), 1, task, "default", -1, 1, 0, Counters(), "{}", None, 0, 0, None)


def test_worker_reports_tokens_and_cost_per_job_and_in_total():
    heard = Recorder()
    ledger = UsageTotals(heard)
    for n in range(3):
        claim = claim_of("site.generate")
        ledger.add(JobUsage(claim.job_id, 1, 0, "input_tokens", "2000", "tokens", None))
        ledger.add(JobUsage(claim.job_id, 1, 1, "output_tokens", "500", "tokens", None))
        ledger.add(JobUsage(claim.job_id, 1, 2, "cost", "0.0125", "USD", None))
        ledger.add(JobUsage(claim.job_id, 1, 3, "cost", "nan", "USD", None))
        ledger.close(claim)
        ledger.close(claim)
        assert len(heard.events) == 2 * (n + 1)

    (_, one), (_, total) = heard.events[-2:]
    assert (one["task"], str(one["spent"])) == ("site.generate", "2,500 tokens | $0.0125")
    assert (total["runs"], str(total["spent"])) == ("3 runs", "7,500 tokens | $0.0375")
    assert ledger.open == {}


def test_job_that_recorded_no_usage_or_cost_emits_no_usage_event():
    heard = Recorder()
    UsageTotals(heard).close(claim_of("t"))

    assert heard.events == []


def test_usage_events_are_logged_on_one_line_each(caplog: pytest.LogCaptureFixture):
    edge = EventLogger(SystemClock(), logging.getLogger("relet.test"))
    spent = Sums({"USD": Decimal("0.0125"), "tokens": Decimal(2500)})
    with caplog.at_level(logging.INFO, "relet.test"):
        edge("job.spent", job="1", task="site.generate", spent=spent)
        edge("worker.spent", runs="15 runs", spent=spent)

    assert caplog.messages == [
        "site.generate | 2,500 tokens | $0.0125 job=1",
        "Total of this worker since its start: 15 runs | 2,500 tokens | $0.0125",
    ]
