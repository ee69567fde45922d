"""`relet budgets` lists, sets, lifts and removes budgets."""

from __future__ import annotations

import pytest

from relet.records import BudgetInfo
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms


def spend(shop: SampleStore, amount: str) -> None:
    """Record a cost of `amount` US dollars for a job in the default queue."""
    (claim,) = shop.run()
    shop.report_usage(claim, ("cost", amount, "USD"))


def test_operator_can_set_list_temporarily_lift_and_remove_a_spending_budget(cli: Cli, shop: SampleStore) -> None:
    assert "no budgets yet" in cli("budgets", "ls").err
    made = cli("budgets", "set", "claude", "20 USD/day", "--queue", "default", "--warn", "0.5", "--json").json["budget"]
    assert conforms(made, BudgetInfo)
    assert (made["amount"], made["closes"], made["warn"], made["state"]) == ("20", ["default"], "0.5", "open")

    spend(shop, "20")
    (found,) = cli("budgets", "ls", "--json").json["budgets"]
    assert (found["spent"], found["state"], found["origin"]) == ("20", "exceeded", "person")
    assert "$20.00  exceeded" in cli("budgets", "ls").out

    lifted = cli("budgets", "lift", "claude")
    assert ("lifted budget claude" in lifted.err, "$20.00, lifted" in lifted.out) == (True, True)
    assert "is not blocking anything" in cli("budgets", "lift", "claude").err
    changed = cli("budgets", "set", "claude", "--on-exceeded", "reject", "--json").json["budget"]
    assert (changed["amount"], changed["on_exceeded"], changed["warn"]) == ("20", "reject", "0.5")
    assert "removed budget claude" in cli("budgets", "forget", "claude").err
    assert cli("budgets", "ls", "--json").json["budgets"] == []


def test_per_tenant_budget_shows_spending_by_tenant(cli: Cli, shop: SampleStore) -> None:
    cli("budgets", "set", "claude", "5 USD/month", "--limit", "llm", "--per", "tenant")
    (claim,) = shop.run(tags={"tenant": "acme"})
    shop.report_usage(claim, ("cost", "1.5", "USD"))

    assert "acme  $1.50, open" in cli("budgets", "show", "claude").out
    (key,) = cli("budgets", "show", "claude", "--json").json["keys"]
    assert (key["key"], key["spent"], conforms(key, BudgetInfo)) == ("acme", "1.5", True)


def test_unknown_or_invalid_budget_is_rejected(cli: Cli, shop: SampleStore) -> None:
    cli("budgets", "set", "claude", "5 USD/day", "--queue", "q")
    missing = cli("budgets", "show", "cloud")
    assert (missing.status, "Did you mean 'claude'?" in missing.err) == (3, True)
    assert cli("budgets", "set", "other", "5 USD", "--queue", "q").status == 2
    assert cli("budgets", "set", "other", "5 USD/day").status == 2


def test_resume_reports_that_a_budget_still_pauses_the_queue(cli: Cli, shop: SampleStore) -> None:
    cli("budgets", "set", "claude", "20 USD/day", "--queue", "default")
    spend(shop, "20")
    cli("queues", "pause", "default", "--for", "1s")

    message = cli("queues", "resume", "default").err
    assert "queue default is still paused by budget claude" in message
    assert "relet budgets lift claude" in message
    assert "resumed" not in message
    refusal = cli("queues", "resume", "default")
    assert (refusal.status, "relet budgets lift claude" in refusal.err) == (4, True)


def test_resume_reports_that_a_budget_still_pauses_the_limit(cli: Cli, shop: SampleStore) -> None:
    cli("limits", "set", "llm", "--concurrency", "1")
    cli("budgets", "set", "claude", "20 USD/day", "--limit", "llm")
    spend(shop, "20")

    for key in ((), ("--key", "")):
        cli("limits", "pause", "llm", *key)
        message = cli("limits", "resume", "llm", *key).err
        assert "limit llm is still paused by budget claude" in message
        assert "resumed" not in message
    assert cli("limits", "resume", "llm", "--key", "").status == 4


@pytest.mark.usefixtures("shop")
def test_lifting_a_per_tenant_budget_without_a_key_asks_for_the_tenant(cli: Cli) -> None:
    cli("budgets", "set", "free", "1 USD/day", "--per", "tenant", "--limit", "llm")

    message = cli("budgets", "lift", "free").err

    assert "applies to each tenant separately, so nothing was lifted. Name the tenant with --key" in message
    assert "is not blocking anything" in cli("budgets", "lift", "free", "--key", "acme").err
