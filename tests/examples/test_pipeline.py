import sys
from pathlib import Path

import pytest

from tests.support import warm


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_pipeline_survives_a_crash_a_cancel_a_kill_and_a_rollback(engine, request):
    url = ["--url", request.getfixturevalue("migrated_pg_url")] if engine == "postgres" else []

    done = warm.run(
        [sys.executable, "-m", "examples.pipeline", *url],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=400,
    )

    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("ok    ") == 10
