"""constraints.txt follows pyproject.toml. Run `make constraints` after you change a requirement."""

import tomllib
from itertools import chain
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[2]


def test_every_requirement_is_pinned_within_its_bounds():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    lines = (ROOT / "constraints.txt").read_text("utf-8").splitlines()
    pins = [line.split()[0].split("==") for line in lines if not line.startswith("#")]

    for required in map(Requirement, chain(project["dependencies"], *project["optional-dependencies"].values())):
        versions = [version for name, version in pins if name == required.name]
        assert versions or required.name == "relet", required
        fitting = [version in required.specifier for version in versions]
        assert any(fitting) if required.marker else all(fitting), required  # A marker selects one of the pins.
