"""`relet costs` reports the costs and usage that jobs recorded."""

from __future__ import annotations

import pytest

from relet.records import Cost
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms


def consume(shop: SampleStore) -> None:
    (claim,) = shop.run(task="t")
    shop.report_usage(
        claim, ("cost", "0.0125", "USD"), ("output_tokens", "2500", "tokens"), details='{"model": "haiku"}'
    )


def test_costs_are_grouped_and_filtered_by_task_model_and_time(cli: Cli, shop: SampleStore) -> None:
    assert "no costs yet" in cli("costs").err
    consume(shop)

    assert [line.split() for line in cli("costs").out.splitlines()] == [
        ["TASK", "AMOUNT"],
        ["t", "$0.0125"],
        ["t", "2,500", "tokens"],
    ]
    found = cli("costs", "--by", "day,model", "--json").json["costs"]
    assert [(row["unit"], row["amount"], row["model"], row["task"]) for row in found] == [
        ("USD", "0.0125", "haiku", None),
        ("tokens", "2500", "haiku", None),
    ]
    assert all(conforms(row, Cost) for row in found)
    assert found[0]["at"].endswith("T00:00:00Z")
    assert cli("costs", "--task", "other", "--json").json["costs"] == []
    assert len(cli("costs", "--by", "", "--since", "1h", "--json").json["costs"]) == 2


def test_costs_command_rejects_an_unknown_field_to_group_by(cli: Cli, shop: SampleStore) -> None:
    wrong = cli("costs", "--by", "colour")
    assert (wrong.status, "task, queue, model, customer, tenant, kind, day, hour" in wrong.err) == (2, True)


@pytest.mark.slow
def test_jobs_show_includes_job_cost(cli: Cli, shop: SampleStore) -> None:
    consume(shop)
    (job,) = cli("jobs", "ls", "--json").json["jobs"]

    assert "cost      2,500 tokens | $0.0125" in cli("jobs", "show", job["id"]).out


def test_costs_table_shows_the_day_or_hour_and_a_dash_for_a_missing_tenant(cli: Cli, shop: SampleStore) -> None:
    consume(shop)
    at = cli("costs", "--by", "hour", "--json").json["costs"][0]["at"]

    assert cli("costs", "--by", "day,tenant").rows[0] == [at[:10], "-", "$0.0125"]
    assert cli("costs", "--by", "hour").rows[0] == [f"{at[:13]}Z", "$0.0125"]
