"""Commands accept shortened ids and typed times, and report what they understood."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext

import pytest

from relet.cli.admin import top
from tests.cli.conftest import Cli, SampleStore, text
from tests.cli.test_confirm import Terminal


def test_commands_accept_the_last_digits_of_a_job_id(cli: Cli, shop: SampleStore) -> None:
    dead = text(shop.die())
    shop.add(3)
    for command in (("why",), ("jobs", "show"), ("dead", "show")):
        for typed in (f"…{dead[-12:]}", f"...{dead[-12:]} ", dead[-11:]):
            assert dead in cli(*command, typed).out


@pytest.mark.parametrize("command", [("jobs", "snooze"), ("bulk", "start", "snooze")])
def test_non_interactive_snooze_to_a_past_time_makes_the_job_ready(
    cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    job = text(shop.add()[0])
    cli("jobs", "snooze", job, "--due", "2h")
    monkeypatch.setattr("sys.stdin", None)
    late = cli(*command, job, "--yes", "--due", "2020-01-01T10:00:00Z")
    assert (late.status, "is in the past" in late.err) == (0, True)
    assert cli("jobs", "ls").rows[0][1] == "ready"


def test_interactive_snooze_refuses_a_time_in_the_past(
    cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For a future time, it prints when the job will run."""
    monkeypatch.setattr("sys.stdin", Terminal())
    job = text(shop.add()[0])
    assert "(in 2h)" in cli("jobs", "snooze", job, "--due", "in 2 hours").err
    refused = cli("jobs", "snooze", job, "--due", "2020-01-01 10:00:00 UTC")
    assert (refused.status, "is in the past" in refused.err) == (2, True)
    assert cli("jobs", "ls").rows[0][1] == "scheduled"


def test_past_time_is_accepted_as_the_run_time_of_an_enqueue_and_in_job_filters(cli: Cli, shop: SampleStore) -> None:
    assert cli("enqueue", "mail.send", "--by-name", "--at", "2020-01-01T10:00:00Z").status == 0
    assert [row[1] for row in cli("jobs", "ls").rows] == ["ready"]
    assert "no job matches" in cli("jobs", "snooze", "--until", "2020-01-01", "--due", "1h", "--dry-run").err


@pytest.mark.slow
def test_why_command_accepts_a_queue_name_or_a_task_name(cli: Cli, shop: SampleStore) -> None:
    shop.add(queue="slow")
    cli("queues", "pause", "slow")
    for name in ("slow", cli("jobs", "ls", "--json").json["jobs"][0]["task"]):
        assert "Queue slow is paused" in cli("why", name).out
    assert "Did you mean 'slow'?" in cli("why", "slwo").err


def test_filtering_jobs_by_the_state_failed_suggests_the_state_dead(cli: Cli) -> None:
    assert "Did you mean 'dead'?" in cli("jobs", "ls", "--state", "failed").err


class ScriptedTerminal:
    """A terminal that presses the given keys, and keeps the last frame."""

    size = (130, 20)

    def __init__(self, keys: str) -> None:
        self._keys = iter(keys)
        self.frame = ""

    def draw(self, lines: Sequence[str]) -> None:
        self.frame = "\n".join(lines)

    def key(self, _timeout: float) -> str:
        return next(self._keys)


def test_top_command_shows_a_confirmation_after_a_job_is_cancelled_from_it(
    cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = text(shop.add()[0])
    terminal = ScriptedTerminal("gjcyq")

    def open_terminal(*_streams: object) -> nullcontext[ScriptedTerminal]:
        return nullcontext(terminal)

    monkeypatch.setattr(top, "can_draw", open_terminal)
    monkeypatch.setattr(top, "full_screen", open_terminal)
    cli("top")
    assert f"cancel {job}: done" in terminal.frame
