import sys
from pathlib import Path

import pytest

from tests.support import warm


@pytest.mark.slow
def test_chord_survives_the_kill():
    command = [sys.executable, "-m", "examples.celery_chord"]

    done = warm.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, timeout=200)

    assert done.returncode == 0, done.stderr
    assert "The sum is 506." in done.stdout
