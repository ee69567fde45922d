"""The cluster protocol keeps its invariants under faults, and each of its rules is necessary."""

from collections import Counter
from dataclasses import fields

import pytest

from tests.protocol.cluster import Rules, history

SEEDS = range(400)
LOST = "an acknowledged write is lost"
WITHOUT = {
    "append_only_at_the_head": "a write ran on an old state",
    "append_before_commit": "a copy differs from the log",
    "token_decides_a_lost_answer": "a write happened twice",
    "no_counts_only_at_the_head": "an acknowledged write was not found",
    "follower_skips_what_it_has": "a copy differs from the log",
    "sync_before_report": LOST,
    "trim_what_two_disks_have": LOST,
    "two_copies_before_writing": LOST,
    "emptied_disk_joins_anew": LOST,
}


@pytest.mark.slow
def test_simulated_cluster_keeps_its_invariants_under_random_faults():
    histories = {seed: history(Rules(), seed) for seed in SEEDS}

    assert {seed: broken for seed, (broken, _) in histories.items() if broken} == {}
    seen = sum((seen for _, seen in histories.values()), Counter[str]())
    for what in ("writes", "lost answers", "copies behind the trim", "replacements"):
        assert seen[what] > 50, f"the model has lost its {what}"


@pytest.mark.parametrize("rule", [field.name for field in fields(Rules)])
def test_disabling_any_one_rule_of_the_cluster_protocol_breaks_an_invariant(rule: str):
    assert any(history(Rules(**{rule: False}), seed)[0] == WITHOUT[rule] for seed in SEEDS)
