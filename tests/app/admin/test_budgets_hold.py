"""No change, resume or missing price lets jobs spend or start more than a budget or a limit allows."""

from __future__ import annotations

from typing import Any

import pytest

from relet import App, Context, Limit, Price
from relet.errors import Refused
from tests.app.work import work_off
from tests.support.worker_steps import write_declarations

MODEL = "house-model-5"


def spender(app: App, **options: Any) -> Any:
    """Declare a task whose jobs each spend a dollar, and write the app's declarations."""

    @app.task(name="ask", queue="ai", **options)
    def ask(ctx: Context, tenant: str = "acme") -> None:
        ctx.cost(1)

    write_declarations(app)
    return ask


def run(app: App, task: Any, jobs: int) -> int:
    for _ in range(jobs):
        task.enqueue()
    return work_off(app)


def test_forgotten_override_gives_way_to_the_newest_budget_in_the_code(app: App) -> None:
    budget = app.budget("ai", "3 USD/day", queue="ai")
    ask = spender(app)
    budget.set("9 USD/day")
    with App(app.url) as deployed:
        deployed.budget("ai", "2 USD/day", queue="ai")
        write_declarations(deployed)
    assert run(app, ask, 1) == 1

    assert budget.forget()
    assert not budget.forget()
    assert run(app, ask, 5) == 1


def test_forgotten_overrides_give_way_to_the_limits_in_the_code(app: App) -> None:
    app.queue("ai", rate="2/h")
    ask = spender(app, limits=[Limit("llm", concurrency=1)])
    app.queues["ai"].limit(rate="5/h")
    app.limits["llm"].set(concurrency=7)

    for _ in range(2):
        app.queues["ai"].unlimit(forget=True)
        app.limits["llm"].forget()

    assert [limit.concurrency for limit in app.limits.list()] == [1]
    assert run(app, ask, 6) == 2


@pytest.mark.parametrize("window", ["hour", "day", "week", "month"])
def test_new_budget_counts_what_its_period_has_spent(app: App, window: str) -> None:
    ask = spender(app)
    assert run(app, ask, 3) == 3

    app.budgets["ai"].set(f"2 USD/{window}", queue="ai")

    assert app.budgets["ai"].status().spent == 3
    assert run(app, ask, 1) == 0


def test_new_budget_for_each_tenant_stops_only_those_above_it(app: App) -> None:
    ask = spender(app, limits=[Limit("llm", concurrency=1, per="{tenant}")], fair_by="{tenant}")
    assert run(app, ask, 2) == 2

    app.budgets["free"].set("2 USD/day", per="tenant", limit="llm")

    acme, bolt = ask.enqueue("acme"), ask.enqueue("bolt")
    work_off(app)
    assert (acme.state.ended, bolt.state.ended) == (False, True)
    with pytest.raises(Refused, match="relet budgets lift free --key acme"):
        app.limits["llm"].resume("acme")
    app.budgets["free"].set("3 USD/day")
    assert work_off(app) == 1


def test_budget_that_moves_to_another_queue_counts_that_queue(app: App) -> None:
    app.budgets["ai"].set("1 USD/day", queue="ai")
    assert run(app, spender(app), 2) == 1

    app.budgets["ai"].set(queue="other")

    assert app.budgets["ai"].status().spent == 0
    assert work_off(app) == 1


def test_used_up_budget_is_reopened_only_above_its_spending(app: App) -> None:
    budget = app.budget("ai", "3 USD/day", queue="ai")
    assert run(app, spender(app), 9) == 3

    for amount in (1, 2, 3):
        budget.set(f"{amount} USD/day")
        assert work_off(app) == 0
    with pytest.raises(Refused, match="relet budgets lift ai"):
        app.queues["ai"].resume()
    assert work_off(app) == 0
    budget.set("4 USD/day")
    assert work_off(app) == 1


@pytest.mark.parametrize(("amount", "calls"), [("2 USD/day", 1), ("2 CHF/day", 1), ("9000000 tokens/day", 5)])
def test_model_without_a_price_stops_only_a_budget_of_money(app: App, amount: str, calls: int) -> None:
    app.budget("ai", amount, queue="ai")
    assert run(app, model_caller(app), 5) == calls


def test_budget_names_the_missing_price_and_holds_again_once_it_is_known(app: App) -> None:
    budget = app.budget("ai", "2 USD/day", queue="ai")
    assert run(app, model_caller(app), 5) == 1
    assert MODEL in budget.info().warning
    assert MODEL in str(app.status().problems)

    budget.set("3 USD/day")
    write_declarations(app)
    assert work_off(app) == 0

    app.prices[MODEL] = Price(1, 1)
    write_declarations(app)
    assert work_off(app) == 3
    assert budget.info().warning == ""


def test_new_price_does_not_reopen_a_budget_that_was_used_up_meanwhile(app: App) -> None:
    app.budget("ai", "2 USD/day", closes=["ai"])

    @app.task(queue="other")
    def pay(ctx: Context) -> None:
        ctx.cost(2)

    assert run(app, model_caller(app), 5) == 1
    assert run(app, pay, 1) == 1

    app.prices[MODEL] = Price(1, 1)
    write_declarations(app)
    assert work_off(app) == 0


def model_caller(app: App) -> Any:
    @app.task(name="ask", queue="ai")
    def ask(ctx: Context) -> None:
        ctx.llm(MODEL, input_tokens=1_000_000)

    write_declarations(app)
    return ask


@pytest.mark.parametrize(
    ("amount", "queue", "named"),
    [("9 USD/day", "aii", "queue aii"), ("9 UDS/day", "ai", "in UDS"), ("9 USD/day", "ai", "")],
)
def test_budget_with_an_unknown_queue_or_currency_is_marked(app: App, amount: str, queue: str, named: str) -> None:
    run(app, spender(app), 1)
    app.budgets["ai"].set(amount, queue=queue)
    warning = app.budgets["ai"].info().warning
    assert named in warning if named else warning == ""
