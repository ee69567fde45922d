"""`relet dead`: the dead letters are read, retried, resolved and removed."""

from __future__ import annotations

from pathlib import Path
from uuid import UUID

import pytest

from relet import State
from relet.records import CauseInfo, DeadJob, DeadStats, MutedCause
from tests.cli.conftest import Cli, SampleStore, text
from tests.cli.schema_check import conforms


@pytest.mark.slow
def test_ls_shows_unresolved_dead_letters_and_total(cli: Cli, shop: SampleStore) -> None:
    ids = [shop.die(error=f"ValueError: {n}") for n in range(3)]
    shop.store.resolve_dead(ids[0], True, "ann", "")
    found = cli("dead", "ls", "--json", "--limit", "1").json
    assert found["total"] == 2
    assert [one["id"] for one in found["dead"]] == [text(ids[2])]
    assert all(conforms(one, DeadJob) for one in found["dead"])
    assert len(cli("dead", "ls", "--all").rows) == 3
    assert [row[0] for row in cli("dead", "ls", "--resolved").rows] == [text(ids[0])]
    assert len(cli("dead", "ls", "--error", "VALUEERROR: 1").rows) == 1


def test_show_includes_traceback(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.die(stack='Traceback:\n  File "mail.py", line 7')
    ran = cli("dead", "show", text(job_id)[:23])
    assert 'File "mail.py", line 7' in ran.out
    assert conforms(cli("dead", "show", text(job_id), "--json").json, DeadJob)
    assert cli("dead", "show", text(shop.add()[0])).status == 3


def test_show_prints_who_resolved_a_dead_letter_only_once_it_is_resolved(cli: Cli, shop: SampleStore) -> None:
    job_id = text(shop.die())
    assert "resolved" not in cli("dead", "show", job_id).out
    cli("dead", "resolve", job_id)
    assert " by " in cli("dead", "show", job_id).out.partition("resolved")[2]


def test_stats_counts_the_open_and_resolved_dead_letters_of_each_queue(cli: Cli, shop: SampleStore) -> None:
    shop.store.resolve_dead(shop.die(queue="a"), True, "ann", "")
    shop.die(queue="a")
    shop.die(queue="b")
    found = cli("dead", "stats", "--json").json["queues"]
    assert all(conforms(one, DeadStats) for one in found)
    assert {(one["queue"], one["total"], one["resolved"], one["open"]) for one in found} == {
        ("a", 2, 1, 1),
        ("b", 1, 0, 1),
    }


def test_dead_job_can_be_retried_with_different_arguments(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.die(args='{"order": 7}')
    assert cli("dead", "retry", text(job_id), "--args", "[1]").status == 2
    assert cli("dead", "retry", text(job_id), "--args", '{"order": 8}').status == 0
    row = shop.store.insights.job(job_id)
    assert row is not None
    assert (row.state, row.args) == (State.READY, '{"order":8}')


@pytest.mark.slow
def test_dead_jobs_with_the_same_error_can_be_retried_together_with_an_added_argument(
    cli: Cli, shop: SampleStore
) -> None:
    old = [shop.die(args=f'{{"order": {n}}}', error=f"missing argument: 'currency' of {n}") for n in range(3)]
    other = shop.die(args='{"order": 9}', error="KeyError")
    (lacking, _), *_ = sorted(((row[0], row[1]) for row in cli("dead", "causes").rows), key=lambda row: row[1] != "3")
    assert cli("dead", "ls", "--cause", lacking, "--json").json["total"] == 3
    retry = ("dead", "retry", "--cause", lacking, "--set", "currency=EUR")
    assert cli(*retry, "--args", "{}", "--yes").status == 2
    assert cli(*retry, "--unset", "colour", "--yes").status == 4, "none of them has such an argument"
    assert cli(*retry, "--unset", "order", "--set", "id:=7", "--yes").status == 0
    assert [shop.store.insights.job(one).args for one in old] == ['{"currency":"EUR","id":7}'] * 3  # type: ignore[union-attr]
    assert shop.state(other) is State.DEAD


def test_retry_checks_new_arguments_against_the_task_signature_when_the_app_is_given(
    cli: Cli, shop: SampleStore, fresh_modules: None, tmp_path: Path
) -> None:
    (tmp_path / "counter.py").write_text(
        f"from relet import App\napp = App({shop.url!r})\n\n@app.task(name='count')\ndef count(n: int) -> None: ...\n"
    )
    job_id = text(shop.die(task="count", args='{"n": 7}'))
    refused = cli("dead", "retry", job_id, "--args", '{"n": "eight"}', "-A", "counter")
    assert refused.status == 4
    assert "at n: expected int, got str" in refused.out
    assert shop.state(UUID(job_id).bytes) is State.DEAD
    for flawed in ('{"n": 1, "n": 2}', '{"n": NaN}'):
        assert cli("dead", "retry", job_id, "--args", flawed).status == 2
    assert cli("dead", "retry", job_id, "--args", '{"n": 8}', "-A", "counter").status == 0
    row = shop.store.insights.job(UUID(job_id).bytes)
    assert row is not None
    assert row.args == '{"n":8}'


def test_retry_by_filter_shows_count_and_requires_confirmation(cli: Cli, shop: SampleStore) -> None:
    ids = [shop.die(error="OSError: timeout") for _ in range(2)]
    other = shop.die(error="KeyError: 'x'")
    refused = cli("dead", "retry", "--error", "timeout")
    assert refused.status == 2
    assert "2 dead letters" in refused.err
    ran = cli("dead", "retry", "--error", "timeout", "--yes")
    assert ran.status == 0
    assert "retried 2 dead letters" in ran.err
    assert [shop.state(job_id) for job_id in ids] == [State.READY, State.READY]
    assert shop.state(other) is State.DEAD


def test_dead_job_cannot_be_retried_while_another_job_has_its_unique_key(cli: Cli, shop: SampleStore) -> None:

    job_id = shop.die(unique="order:7")
    holder = shop.add(unique="order:7")[0]
    ran = cli("dead", "retry", text(job_id))
    assert ran.status == 4
    assert text(holder) in ran.out
    assert shop.state(job_id) is State.DEAD


def test_resolving_a_dead_letter_records_the_user_and_notes_and_can_be_undone(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.die()
    assert cli("dead", "resolve", text(job_id), "--notes", "refunded").status == 0
    found = cli("dead", "show", text(job_id), "--json").json
    assert (found["resolved"], found["notes"]) == (True, "refunded")
    assert "@" in found["resolved_by"]
    assert cli("dead", "resolve", text(job_id), "--reopen").status == 0
    assert cli("dead", "show", text(job_id), "--json").json["resolved"] is False


def test_dead_rm_command_deletes_the_dead_letter_and_its_job(cli: Cli, shop: SampleStore) -> None:
    kept, gone = shop.die(), shop.die(queue="b")
    shop.store.resolve_dead(gone, True, "ann", "")
    assert cli("dead", "rm", "--all", "--resolved", "--yes").status == 0
    assert shop.state(gone) is None
    assert shop.state(kept) is State.DEAD


@pytest.mark.slow
def test_muting_a_group_of_similar_failures_resolves_its_dead_letters(cli: Cli, shop: SampleStore) -> None:
    for n in range(2):
        shop.die(error=f"OSError: no route to host {n}")
    shop.die(error="ValueError")
    first, _ = cli("dead", "causes", "--json").json["causes"]
    assert conforms(first, CauseInfo)
    assert (first["jobs"], first["line"]) == (2, "OSError: no route to host #")
    assert "2 dead letters resolved" in cli("dead", "mute", first["key"], "--notes", "known").err
    assert cli("dead", "ls", "--json").json["total"] == 1
    (muted,) = cli("dead", "muted", "--json").json["muted"]
    assert conforms(muted, MutedCause)
    assert (muted["jobs"], muted["notes"]) == (2, "known")
    assert cli("dead", "unmute", first["key"]).status == 0
    assert cli("dead", "unmute", first["key"]).status == 3
    assert cli("dead", "mute", first["key"]).status == 3


def test_ls_prints_the_flag_that_leads_to_the_next_page(cli: Cli, shop: SampleStore) -> None:
    ids = [text(shop.die()) for _ in range(3)]
    first = cli("dead", "ls", "--limit", "2")
    second = cli("dead", "ls", "--limit", "2", *first.err.split()[-2:])
    assert [row[0] for row in first.rows + second.rows] == ids[::-1]
    assert "--before" not in second.err + cli("dead", "ls", "--limit", "3").err


def test_retry_can_set_or_unset_one_argument_and_keeps_the_others(cli: Cli, shop: SampleStore) -> None:
    for flags, expected in (("--unset cc", {"to": "ann"}), ("--set cc:=[1]", {"to": "ann", "cc": [1]})):
        job_id = text(shop.die(args='{"to":"ann","cc":"bob"}'))
        assert cli("dead", "retry", job_id, *flags.split()).status == 0
        assert [job["args"] for job in cli("jobs", "ls", "--state", "ready", "--json").json["jobs"]] == [expected]
        shop.die_next()


def test_retry_with_conflicting_or_malformed_flags_changes_nothing(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.die()
    for flags, message in (
        ("--set to", "not NAME=VALUE"),
        ("--set =ann", "not NAME=VALUE"),
        ("--set n=1 --set n:=2", "twice"),
        ("--set n:=1 --set n=2", "twice"),
        ("--args {} --set n=1", "cannot be combined"),
        ("--args {} --unset n", "cannot be combined"),
        ("--from pay --all", "not both"),
        ("--from pay --set n=1", "cannot change a flow's arguments"),
        ("--from pay --queue other --again", "exactly one id"),
    ):
        ran = cli("dead", "retry", text(job_id), *flags.split())
        assert (ran.status, shop.state(job_id)) == (2, State.DEAD), flags
        assert message in ran.err


def test_reopen_with_a_filter_changes_only_the_matching_resolved_dead_letters(cli: Cli, shop: SampleStore) -> None:
    matching, other = shop.die(queue="sms"), shop.die()
    for job_id in (matching, other):
        shop.store.resolve_dead(job_id, True, "ann", "")
    assert cli("dead", "resolve", "--reopen", "--queue", "sms", "--yes").status == 0
    assert [row[0] for row in cli("dead", "ls").rows] == [text(matching)]


@pytest.mark.slow
def test_unmuting_a_group_of_similar_failures_reopens_only_the_dead_letters_of_that_group(
    cli: Cli, shop: SampleStore
) -> None:
    """The groups are found by queue and by task."""
    reopened = shop.die(queue="sms")
    shop.die(task="report")
    (of_queue,) = (row[0] for row in cli("dead", "causes", "--queue", "sms").rows)
    (of_task,) = (row[0] for row in cli("dead", "causes", "--task", "report").rows)
    for cause in (of_queue, of_task):
        assert [row[0] for row in cli("dead", "mute", cause).rows] == [cause]
    assert "1 dead letter reopened" in cli("dead", "unmute", of_queue, "--reopen").err
    assert [row[0] for row in cli("dead", "ls").rows] == [text(reopened)]


def test_why_command_does_not_describe_a_retried_parent_job_as_dead(cli: Cli, shop: SampleStore) -> None:
    parent, child = map(text, shop.chain(2))
    shop.die_next()
    assert cli("dead", "retry", parent).status == 0
    explanation = cli("why", child).out
    assert "is dead" not in explanation
    assert f"its dependency {parent} had failed" in explanation
    assert " --dependents" in explanation
    assert f"skipped: its dependency {parent} is dead" in cli("jobs", "show", child).out
