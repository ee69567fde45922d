"""Saved programs, most of which once had a finding, and a few random ones, break no guarantee."""

from pathlib import Path

import pytest

from tests.explorer.actions import ACTIONS
from tests.explorer.explorer import Explorer
from tests.explorer.program import load
from tests.explorer.search import Search
from tests.explorer.themes import COMMON_ACTIONS, FEATURES, THEMES
from tests.support.tiers import SCALE

SAVED = sorted(Path(__file__).with_name("programs").glob("*.json"))


@pytest.mark.slow
@pytest.mark.parametrize("path", SAVED, ids=lambda path: path.stem)
def test_saved_program_breaks_no_guarantee(explorer: Explorer, path: Path):
    report = explorer.run(load(path))

    assert not report.failures, str(report)
    # A pause before a statement that has been renamed would silently test nothing.
    unreached = [
        place for each in report.program for place in each.pauses if place not in report.places.get(each.at, ())
    ]
    assert not unreached, str(report)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2 * SCALE))
@pytest.mark.parametrize("theme", THEMES)
def test_random_program_breaks_no_guarantee(explorer: Explorer, theme: str, seed: int):
    report = Search(explorer, theme).run(seed, is_repeatable=True)

    assert not report.failures, str(report)


def test_themes_use_every_feature_and_action():
    actions = {action for feature in FEATURES.values() for action in feature.actions}

    assert {name for theme in THEMES for name in theme.split("+")} == FEATURES.keys()
    assert {*actions, *COMMON_ACTIONS, "trigger", "backfill"} == ACTIONS.keys()
