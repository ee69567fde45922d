"""The fence stops the producers and workers of the last release."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.move.conftest import NewStore, move
from tests.move.office import dump
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, sources_of

pytestmark = pytest.mark.system  # The release comes from git.

PROGRAM = """
import relet

app = relet.App()

@app.task(name="mail")
def mail() -> None: ...

if __name__ == "__main__":
    mail.options(unique="once").enqueue()
    print(relet.__file__, flush=True)
    input()
    for call in (mail.enqueue, mail.options(unique="once").enqueue, app.queues["default"].pause):
        try:
            print("accepted", call())
        except relet.errors.StoreError as error:
            print(error)
        app.close()
"""


@pytest.fixture(scope="module")
def release() -> Path:
    return sources_of(LAST_RELEASE)


@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_last_release_gets_an_error_with_the_new_url_when_it_uses_a_moved_database(
    release: Path, engine: str, new_store: NewStore, tmp_path: Path
):
    source, target = new_store(engine), new_store("sqlite")
    (tmp_path / "shop.py").write_text(PROGRAM)
    env = {**os.environ, "PYTHONPATH": str(release), "RELET_URL": source, "RELET_LOCK_DIR": str(tmp_path / "locks")}
    with subprocess.Popen(
        [sys.executable, "shop.py"], cwd=tmp_path, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as producer:
        assert producer.stdout is not None
        assert producer.stdout.readline().startswith(str(release))
        move(source, target)
        answers = producer.communicate("\n")[0].splitlines()
    assert [f"{target} replaces it" in answer for answer in answers] == [True] * 3, answers

    log = tmp_path / "worker.log"
    command = [sys.executable, "-m", "relet", "worker", "-A", "shop:app"]
    with log.open("w") as output, subprocess.Popen(command, cwd=tmp_path, env=env, stderr=output) as worker:
        try:
            until(lambda: target in log.read_text())
        finally:
            worker.kill()
    assert dump(source) == dump(target)
