"""`relet limits` sets, pauses, resumes and removes several limits at once."""

from __future__ import annotations

import pytest

from relet import Limit
from relet.records import LimitInfo
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms
from tests.support.apps import app_with
from tests.support.worker_steps import write_declarations


@pytest.fixture(autouse=True)
def declared(shop: SampleStore) -> None:
    with app_with(shop.url, worker="code") as app:
        limits = [Limit("stripe", concurrency=1, rate="3/5s"), Limit("mailer", concurrency=5)]
        app.task(name="limited", limits=limits)(lambda: None)
        write_declarations(app)


def test_ls_and_show_print_the_concurrency_and_rate_of_a_limit_in_readable_form(cli: Cli) -> None:
    assert "1 at once, 3/5s" in cli("limits", "ls").out
    assert "1 at once, 3/5s" in cli("limits", "show", "stripe").out


@pytest.mark.slow
def test_limits_commands_accept_several_limit_names_at_once(cli: Cli, shop: SampleStore) -> None:
    for argv, said in (
        (("set", "--rate", "9/min"), "set 2 limits"),
        (("pause", "--for", "5m"), "paused 2 limits"),
        (("resume",), "resumed 2 limits"),
        (("resume",), "nothing was changed: already resumed"),
        (("pause", "--key", "7"), "paused key 7 of 2 limits"),
        (("forget",), "reset 2 limits"),
    ):
        ran = cli("limits", argv[0], "stripe", "mailer", *argv[1:], "--json")
        assert said in ran.err
        assert [one["name"] for one in ran.json["limits"]] == ["stripe", "mailer"]
        assert all(conforms(one, LimitInfo) for one in ran.json["limits"])
    assert {row.name: row.rule.concurrency for row in shop.store.insights.limits()} == {"stripe": 1, "mailer": 5}


def test_no_limit_is_paused_when_one_of_the_given_names_is_unknown(cli: Cli, shop: SampleStore) -> None:
    ran = cli("limits", "pause", "stripe", "mialer")
    assert ran.status != 0
    assert "Did you mean 'mailer'?" in ran.err
    assert not any(row.paused_until for row in shop.store.insights.limits())


def test_creating_a_limit_with_a_name_close_to_an_existing_one_prints_a_typo_hint(cli: Cli) -> None:
    slip = cli("limits", "set", "strype", "--concurrency", "2").err
    assert "limit strype is new: no worker has declared it" in slip
    assert "did you mean stripe? To undo this: relet limits forget strype" in slip
    assert "did you mean" not in cli("limits", "set", "elsewhere", "--concurrency", "2").err
    assert "is new" not in cli("limits", "set", "strype", "stripe", "--concurrency", "3").err


def test_ls_and_show_mark_which_limits_are_paused(cli: Cli) -> None:
    cli("limits", "pause", "stripe", "--for", "5m")
    cli("limits", "pause", "mailer", "--key", "acme")
    assert [row[0] for row in cli("limits", "ls").rows if "resumes" in row] == ["stripe"]
    lines = cli("limits", "show", "mailer").out.splitlines()
    assert [line.split()[0] for line in lines if "paused" in line] == ["acme"]


def test_plan_of_a_key_is_set_shown_and_removed(cli: Cli) -> None:
    assert (
        "set key 007 of 1 limit" in cli("limits", "set", "stripe", "--key", "007", "--concurrency", "5", "--json").err
    )
    assert "007  0 admitted, 0 waiting, 0 used of 3/5s  (plan: 5 at once)" in cli("limits", "show", "stripe").out

    cli("limits", "forget", "stripe", "--key", "007")

    shown = cli("limits", "show", "stripe").out
    assert "plan" not in shown
    assert "1 at once, 3/5s" in shown
