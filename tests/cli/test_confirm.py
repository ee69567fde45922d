"""Confirmation prompts when the user accepts, declines, enters nothing, or has no terminal."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from typing import Any

import apsw
import pytest

from tests.cli.conftest import Cli, CommandResult, SampleStore, text
from tests.support.units import HOUR, MS, SECOND
from tests.support.waiting import until

CONFIRMING_COMMANDS = {
    "cancel": ("jobs", "cancel", "--queue", "live"),
    "prioritize": ("jobs", "prioritize", "--queue", "live", "--to", "high"),
    "snooze": ("jobs", "snooze", "--queue", "live", "--due", "2h"),
    "rm": ("jobs", "rm", "--queue", "done"),
    "retry": ("jobs", "retry", "--queue", "dead"),
    "retry a letter": ("dead", "retry", "--queue", "dead"),
    "resolve a letter": ("dead", "resolve", "--queue", "dead"),
    "remove a letter": ("dead", "rm", "--queue", "dead"),
    "purge": ("queues", "purge", "live"),
    "bulk": ("bulk", "start", "cancel", "--queue", "live"),
    "make up": ("schedules", "backfill", "often"),
    "delete": ("schedules", "delete", "often"),
}
"""Every command that requires confirmation."""


class Terminal(io.StringIO):
    """Fake standard input that appears to be a terminal."""

    def isatty(self) -> bool:
        return True


RunWithAnswer = Callable[..., CommandResult]


@pytest.fixture
def typed(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> RunWithAnswer:
    """Return a function that runs a command on a fake terminal and types the given answer."""

    def run(answer: str, *argv: str) -> CommandResult:
        monkeypatch.setattr(sys, "stdin", Terminal(answer))
        return cli(*argv)

    return run


@pytest.fixture
def full(cli: Cli, shop: SampleStore) -> SampleStore:
    """Fill the store so that every command that requires confirmation has something to change."""
    shop.add(2, queue="live")
    shop.die(queue="dead")
    shop.succeed(queue="done")
    rule = ("--cron", "* * * * *", "--overlap", "allow", "--by-name")
    assert cli("schedules", "upsert", "often", "mail", *rule).status == 0
    return shop


def argv_of(shop: SampleStore, what: str) -> tuple[str, ...]:
    if what != "make up":
        return CONFIRMING_COMMANDS[what]
    now = shop.store.now()
    return (
        *CONFIRMING_COMMANDS[what],
        *(datetime.fromtimestamp(at / SECOND, UTC).isoformat() for at in (now - HOUR, now)),
    )


def contents(shop: SampleStore) -> dict[str, list[Any]]:
    """Return all rows of the store, by table."""
    with closing(apsw.Connection(shop.url.removeprefix("sqlite:///"), flags=apsw.SQLITE_OPEN_READONLY)) as file:
        tables = [name for (name,) in file.execute("select name from sqlite_schema where type = 'table'")]
        return {name: sorted(file.execute(f"select * from {name}"), key=repr) for name in tables}


@pytest.mark.slow
@pytest.mark.parametrize("what", CONFIRMING_COMMANDS)
def test_any_answer_other_than_yes_changes_nothing(typed: RunWithAnswer, full: SampleStore, what: str) -> None:
    before = contents(full)
    argv = argv_of(full, what)
    for answer in ("n\n", "no\n", "\n", "", "ny\n", "yes, but\n"):
        ran = typed(answer, *argv)
        assert (ran.status, ran.out) == (4, ""), answer
        assert "[y/N]" in ran.err
        assert "not confirmed" in ran.err
        assert "Nothing was changed." in ran.err
    assert contents(full) == before


@pytest.mark.slow
@pytest.mark.parametrize("what", CONFIRMING_COMMANDS)
def test_non_interactive_command_without_yes_flag_changes_nothing(
    cli: Cli, typed: RunWithAnswer, full: SampleStore, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    before = contents(full)
    argv = argv_of(full, what)
    silent = typed("y\n", *argv, "--no-input")
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n"))
    piped = cli(*argv)
    for ran in (silent, piped):
        assert (ran.status, "requires confirmation" in ran.err, "--yes" in ran.err) == (2, True, True)
    assert contents(full) == before


@pytest.mark.slow
@pytest.mark.parametrize("what", CONFIRMING_COMMANDS)
def test_answering_y_is_enough_to_confirm_a_change_to_a_few_jobs(
    typed: RunWithAnswer, full: SampleStore, what: str
) -> None:
    before = contents(full)
    assert typed(" Y \n", *argv_of(full, what)).status == 0
    assert contents(full) != before


@pytest.mark.slow
def test_purging_more_than_1000_jobs_must_be_confirmed_by_typing_the_word_purge(
    typed: RunWithAnswer, shop: SampleStore
) -> None:
    shop.add(1_001, queue="live")
    for answer in ("y\n", "yes\n", "1001\n", ""):
        ran = typed(answer, *CONFIRMING_COMMANDS["purge"])
        assert (ran.status, "purge 1,001 jobs of live? [type 'purge']" in ran.err) == (4, True), answer
    assert shop.store.insights.queue("live").ready == 1_001
    assert typed("purge\n", *CONFIRMING_COMMANDS["purge"]).status == 0
    shop.add(1_000, queue="live")
    assert typed("purge\n", *CONFIRMING_COMMANDS["purge"]).status == 4, "it was asked for a y"
    assert typed("y\n", *CONFIRMING_COMMANDS["purge"]).status == 0
    assert shop.store.insights.queue("live").ready == 0


@pytest.mark.slow
def test_command_on_a_single_job_id_runs_without_asking_for_confirmation(
    typed: RunWithAnswer, shop: SampleStore
) -> None:
    (job_id,) = shop.add()
    dead = shop.die(queue="dead")
    before = contents(shop)
    for argv in (("jobs", "cancel", text(job_id)), ("dead", "rm", text(dead))):
        assert typed("", *argv, "--dry-run").status == 0
    assert contents(shop) == before
    for argv in (("jobs", "cancel", text(job_id)), ("dead", "rm", text(dead))):
        assert typed("", *argv).status == 0
    assert (shop.state(job_id), shop.state(dead)) == ("cancelled", None)


@pytest.mark.slow
@pytest.mark.parametrize(("what", "word"), [("cancel", "cancel"), ("purge", "purge"), ("bulk", "cancel")])
def test_changing_many_jobs_must_be_confirmed_by_typing_the_action_name(
    typed: RunWithAnswer, shared_url: str, monkeypatch: pytest.MonkeyPatch, what: str, word: str
) -> None:
    monkeypatch.setattr("relet.cli.output.TYPED_CONFIRMATION_THRESHOLD", 2)
    shop = SampleStore(shared_url)
    with closing(shop.store):
        shop.add(3, queue="live")
        for answer, status, left in (("n", 4, 3), ("y", 4, 3), (word, 0, 0)):
            ran = typed(f"{answer}\n", *CONFIRMING_COMMANDS[what], "--url", shared_url)
            assert (ran.status, shop.store.insights.queue("live").ready) == (status, left), answer


@pytest.mark.parametrize("what", ["cancel", "bulk"])
def test_job_enqueued_while_the_confirmation_prompt_is_waiting_is_not_cancelled(
    cli: Cli, shared_url: str, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    shop, late = SampleStore(shared_url), list[bytes]()

    class Slow(Terminal):
        def readline(self, size: int = -1, /) -> str:
            asked_at = shop.store.now()
            until(lambda: shop.store.now() > asked_at + MS)
            late.extend(shop.add(queue="live"))
            return super().readline(size)

    monkeypatch.setattr(sys, "stdin", Slow("y\n"))
    with closing(shop.store):
        counted = shop.add(queue="live")
        assert cli(*CONFIRMING_COMMANDS[what], "--url", shared_url).status == 0
        assert [shop.state(job) for job in counted + late] == ["cancelled", "ready"]


def test_confirmation_requires_typing_the_action_name_if_counting_the_affected_jobs_timed_out(
    typed: RunWithAnswer, shop: SampleStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relet.operations.bulk_actions.PREVIEW_TIME_LIMIT_US", -1)
    (job,) = shop.add(queue="live")
    ran = typed("y\n", *CONFIRMING_COMMANDS["bulk"])
    assert (ran.status, "at least" in ran.err, "[type 'cancel']" in ran.err) == (4, True, True)
    assert shop.state(job) == "ready"
