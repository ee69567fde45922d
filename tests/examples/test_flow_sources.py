"""The source check finds no mistake in the flows of the examples."""

import re
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT

FILES = [path for path in sorted((ROOT / "examples").rglob("*.py")) if re.search(r": (Async)?Flow\b", path.read_text())]
CHECK = """
import importlib, sys
from relet import Task
from relet.work.flows.source_check.report import find_mistakes
for module in map(importlib.import_module, sys.argv[1:]):
    flows = [value for value in vars(module).values() if isinstance(value, Task) and value._spec.flow]
    print(len(flows) > 0, *find_mistakes(flows))
"""


@pytest.mark.slow
def test_flows_of_the_examples_get_no_finding():
    modules = [".".join(path.relative_to(ROOT).with_suffix("").parts) for path in FILES]
    done = subprocess.run([sys.executable, "-c", CHECK, *modules], cwd=ROOT, capture_output=True, text=True, check=True)
    assert modules
    assert done.stdout.splitlines() == ["True"] * len(modules)
