"""`relet breakers` lists, opens, closes and resets circuit breakers."""

from __future__ import annotations

from pathlib import Path

import pytest

from relet.records import BreakerStatus
from relet.records.status import Status
from relet.rules.limits.breaker import BreakerRule
from relet.store.port.values import BreakerReport
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms


def declare(shop: SampleStore) -> None:
    shop.store.declare_breakers({"stripe": BreakerRule(2), "task:mail": BreakerRule(2)}, "worker-1")


def test_ls_and_show_commands_print_the_state_of_a_breaker_and_its_last_error(cli: Cli, shop: SampleStore) -> None:
    assert "no worker has declared a circuit breaker" in cli("breakers", "ls").err
    declare(shop)
    shop.store.report_outcomes([BreakerReport("stripe", (-2,), (), "OSError: down")])

    found = cli("breakers", "ls", "--json").json["breakers"]
    assert [(row["name"], row["state"], row["trips"]) for row in found] == [
        ("stripe", "open", 1),
        ("task:mail", "closed", 0),
    ]
    assert all(conforms(row, BreakerStatus) for row in found)
    assert found[0]["changed_by"] == "relet"
    assert "2 failures in a row: OSError: down" in cli("breakers", "ls").out

    shown = cli("breakers", "show", "stripe")
    assert "2 failures in a row; tries again after 1m" in shown.out
    assert "OSError: down" in shown.out
    wrong = cli("breakers", "show", "strip")
    assert (wrong.status, "Did you mean 'stripe'?" in wrong.err) == (3, True)
    assert "Did you mean 'task:mail'?" in cli("breakers", "show", "mail").err


def test_operator_can_open_close_and_reset_breaker(cli: Cli, shop: SampleStore) -> None:
    declare(shop)
    opened = cli("breakers", "open", "stripe", "task:mail", "--reason", "maintenance", "--json").json["breakers"]
    assert [(row["state"], row["because"], row["probe_at"]) for row in opened] == [("open", "maintenance", None)] * 2
    assert opened[0]["changed_by"] not in ("relet", "")
    assert "when closed" in cli("breakers", "ls").out

    closed = cli("breakers", "close", "stripe", "--json").json["breakers"]
    assert [(row["state"], row["opened_at"]) for row in closed] == [("closed", None)]
    shop.store.report_outcomes([BreakerReport("stripe", (-2,), (), "OSError: down")])
    reset = cli("breakers", "reset", "stripe", "--json").json["breakers"]
    assert [(row["state"], row["trips"], row["last_error"]) for row in reset] == [("closed", 0, "")]


def test_breaker_can_be_opened_by_hand_for_a_limited_time(cli: Cli, shop: SampleStore) -> None:
    declare(shop)
    (row,) = cli("breakers", "open", "stripe", "--for", "30m", "--json").json["breakers"]
    assert row["probe_at"] is not None
    assert cli("breakers", "open", "stripe", "--for", "soon").status == 2


def test_opening_several_breakers_changes_none_of_them_if_one_name_is_unknown(cli: Cli, shop: SampleStore) -> None:
    declare(shop)
    assert cli("breakers", "open", "stripe", "who").status == 3
    assert shop.store.insights.breaker("stripe").status.opened_at is None  # type: ignore[union-attr]  # the breaker exists


def test_doctor_reports_open_breakers(cli: Cli, shop: SampleStore) -> None:
    declare(shop)
    assert "none is open" in cli("doctor").out
    shop.store.report_outcomes([BreakerReport("stripe", (-2,), (), "OSError: down")])
    said = cli("doctor").out
    assert "breaker stripe is open: " in said
    assert "relet breakers show stripe" in said


@pytest.mark.slow
def test_status_command_and_queue_listing_both_show_open_breakers(cli: Cli, shop: SampleStore) -> None:
    declare(shop)
    shop.store.declare_breakers({"queue:default": BreakerRule(2)}, "worker-1")
    shop.add()
    calm = cli("status", "--json").json
    assert (calm["breakers"], "breaker" in cli("status").out + cli("queues", "ls").out) == ([], False)
    shop.store.report_outcomes(
        [BreakerReport("task:mail", (-2,), (), "OSError: down"), BreakerReport("queue:default", (-2,))]
    )

    status = cli("status", "--json").json
    assert conforms(status, Status)
    assert [row["name"] for row in status["breakers"]] == ["queue:default", "task:mail"]
    assert {problem["key"] for problem in status["problems"]} == {
        "breaker_open:queue:default",
        "breaker_open:task:mail",
    }
    assert "task:mail" in cli("status").out
    listed = cli("queues", "ls")
    assert "breaker open" in listed.out
    assert "queue:default (open), task:mail (open)" in listed.err
    assert [row["name"] for row in cli("queues", "ls", "--json").json["breakers"]] == ["queue:default", "task:mail"]


def test_status_command_reports_a_manually_opened_breaker_as_a_problem(cli: Cli, shop: SampleStore) -> None:
    declare(shop)
    cli("breakers", "open", "stripe", "--reason", "maintenance")
    (problem,) = [each for each in cli("status", "--json").json["problems"] if "breaker" in each["what"]]
    assert problem["next"] == "to let all its jobs and calls through again: relet breakers close stripe"


def test_breaker_declared_in_code_can_be_opened_before_any_worker_starts(
    cli: Cli, shop: SampleStore, tmp_path: Path
) -> None:
    code = "from relet import App\napp = App('sqlite:///relet.db')\napp.breaker('early')\n"
    (tmp_path / "early_breaker.py").write_text(code, "utf-8")
    assert "early  closed" in cli("breakers", "show", "early", "-A", "early_breaker").out
    (opened,) = cli("breakers", "open", "early", "-A", "early_breaker", "--json").json["breakers"]
    assert (opened["name"], opened["state"]) == ("early", "open")
