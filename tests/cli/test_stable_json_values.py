"""Values in the JSON output of commands must stay stable, because scripts compare them."""

from __future__ import annotations

import pytest

from tests.cli.conftest import Cli, SampleStore


@pytest.mark.parametrize(
    ("command", "did"),
    [
        (("jobs", "rm"), "removed"),
        (("dead", "rm"), "removed"),
        (("jobs", "prioritize", "--to", "high"), "prioritized"),
        (("jobs", "cancel"), "cancelled"),
        (("dead", "retry"), "retried"),
    ],
    ids=lambda one: " ".join(one[:2]) if isinstance(one, tuple) else one,
)
def test_json_output_uses_stable_names_for_job_actions(
    cli: Cli, shop: SampleStore, command: tuple[str, ...], did: str
) -> None:
    job = shop.die() if command[0] == "dead" else shop.succeed() if command[1] == "rm" else shop.add()[0]
    (change,) = cli(*command, job.hex(), "--json").json["changes"]
    assert (change["done"], change["did"]) == (True, did)
