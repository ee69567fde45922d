"""Locate and render the Helm chart."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import yaml

from tests.support.programs import require_program

DEPLOY = Path(__file__).parents[2] / "deploy"
CHART = DEPLOY / "helm" / "relet"
EXAMPLES = {path.stem: path for path in sorted((CHART / "examples").glob("*.yaml"))}


def rendered(*options: str | Path) -> list[dict[str, Any]]:
    """Return the resources that Helm renders from the chart."""
    command = [require_program("helm"), "template", "relet", CHART, *options]
    made = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return [one for one in yaml.safe_load_all(made) if one]


def deployment_specs(resources: list[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    return {one["metadata"]["name"]: one["spec"] for one in resources if one["kind"] == "Deployment"}
