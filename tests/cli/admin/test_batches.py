"""`relet batches` lists batches and shows their progress."""

from __future__ import annotations

from relet.records import BatchInfo
from tests.cli.conftest import Cli, SampleStore, text
from tests.cli.schema_check import conforms


def test_ls_command_lists_batches_and_show_command_prints_the_progress_of_one(cli: Cli, shop: SampleStore) -> None:
    old, _ = shop.batch("old", 0)
    batch, jobs = shop.batch("import", 3)
    shop.die_next()

    found = cli("batches", "ls", "--json").json
    assert [row["id"] for row in found["batches"]] == [text(batch), text(old)]
    assert all(conforms(row, BatchInfo) for row in found["batches"])
    assert [row[0] for row in cli("batches", "ls", "--open").rows] == [text(batch)]
    assert [row[0] for row in cli("batches", "ls", "--before", text(batch)).rows] == [text(old)]
    assert [row[0] for row in cli("batches", "ls", "--label", "old").rows] == [text(old)]

    shown = cli("batches", "show", text(batch), "--json").json
    assert (shown["batch"]["open"], shown["batch"]["dead"]) == (2, 1)
    assert shown["jobs"] == [text(jobs[0])]
    assert "33 %" in cli("batches", "show", text(batch), "--state", "open").out
    why = cli("why", text(batch))
    assert why.status == 3
    assert f"is a batch, not a job. To see its progress: relet batches show {text(batch)}" in " ".join(why.err.split())
    assert cli("batches", "show", "00000000-0000-0000-0000-000000000000").status == 3


def test_listing_batches_prints_a_message_when_there_are_none(cli: Cli, shop: SampleStore) -> None:
    assert "no batches match" in cli("batches", "ls").err


def test_ls_prints_the_flag_that_leads_to_the_next_page(cli: Cli, shop: SampleStore) -> None:
    ids = [text(shop.batch(label, 1)[0]) for label in "abc"]
    first = cli("batches", "ls", "--limit", "2")
    second = cli("batches", "ls", "--limit", "2", *first.err.split()[-2:])
    assert [row[0] for row in first.rows + second.rows] == ids[::-1]
    assert "--before" not in second.err
