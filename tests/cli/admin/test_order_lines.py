"""`relet lines` lists order keys, and skips the first job of one."""

import shlex

from tests.cli.conftest import Cli, SampleStore, text


def test_running_the_same_skip_command_twice_skips_only_one_job(cli: Cli, shop: SampleStore) -> None:
    """`relet lines skip --head` names the job to skip, so the second call is refused."""
    first, second = shop.add(2, order="account")
    command = ("lines", "skip", "account", "--head", text(first)[-12:], "--reason", "a duplicate")
    assert [cli(*command).status for _ in range(2)] == [0, 4]
    assert (shop.state(first), shop.state(second)) == ("cancelled", "ready")
    assert "a duplicate" in cli("jobs", "show", text(first)).out


def test_ls_command_prints_how_to_get_the_next_page(cli: Cli, shop: SampleStore) -> None:
    for key in ("a", "b c", "d"):
        shop.add(order=key)
    flags = shlex.split(cli("lines", "ls", "--limit", "2").err.partition("there may be more:")[2])
    assert [row[0] for row in cli("lines", "ls", *flags).rows] == ["d"]
