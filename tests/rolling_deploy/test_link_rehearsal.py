"""Follow the guide's printed steps through three deploys behind a link, with a job running through each.

The second deploy is broken. Each run of a job writes down its release when it starts and when it ends.
"""

import shutil
import subprocess
import sys
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from relet import App
from tests.docs.pages import ROOT, blocks_of
from tests.support.releases import Site
from tests.support.waiting import until

pytestmark = pytest.mark.system  # A real shell runs the commands.

GUIDE_FOLDER = "/srv/shop"

TASKS = """
import time
from pathlib import Path
from relet import App

app = App()
SHARED = Path({shared!r})

def record(effect):
    with (SHARED / "effects").open("a") as effects:
        effects.write(effect + " in {number}\\n")

@app.task
def export(name: str) -> None:
    record(name + " started")
    while (SHARED / name).exists():
        time.sleep(0.02)
    record(name + " ended")
"""


class Operator:
    """Types the guide's commands into a shell."""

    def __init__(self, site: Site) -> None:
        self.site = site
        blocks = [
            block.text for block in blocks_of(ROOT / "docs/reference/deployments.md") if GUIDE_FOLDER in block.text
        ]
        self.settings, self.start, self.deploy = (text.replace(GUIDE_FOLDER, str(site.folder)) for text in blocks)

    def upload(self, number: int, more_code: str = "") -> None:
        tasks = TASKS.format(shared=str(self.site.shared), number=number) + more_code
        self.site.upload(number, {"relet.toml": f"{self.settings}\n[up.main]\ninstances = 2\n", "tasks.py": tasks})

    def type(self, block: str) -> int:
        script = "\n".join(line.removeprefix("$ ") for line in block.splitlines())
        env = self.site.env | {"PATH": f"{Path(sys.executable).parent}:{self.site.env['PATH']}"}
        return subprocess.run(["sh", "-ec", script], cwd=self.site.folder, env=env, check=False).returncode

    def switch_to(self, number: int) -> int:
        return self.type(self.deploy.replace("releases/2", f"releases/{number}"))

    def relet_up(self, command: str) -> str:
        return self.site.relet("up", command, "--folder", str(self.site.shared / "up")).stdout


def test_rehearsal_of_three_deploys_runs_each_job_once_in_the_right_release(tmp_path):
    site = Site(tmp_path)
    operator = Operator(site)
    effects = site.shared / "effects"
    effects.touch()
    jobs = {}

    def begin(name):
        # An old worker may claim a job for a moment after its successor is ready.
        until(lambda: sum(worker.state not in ("draining", "stopped") for worker in app.workers.list()) == 2)
        (site.shared / name).touch()
        jobs[name] = app.enqueue_by_name("tasks.export", {"name": name})
        until(lambda: f"{name} started" in effects.read_text())

    def finish(name):
        (site.shared / name).unlink()
        jobs[name].result("45s")

    operator.upload(1)
    site.switch(1)
    with closing(App(f"sqlite:///{site.shared}/jobs.db")) as app:
        try:
            assert operator.type(operator.start) == 0

            begin("first")
            operator.upload(2)
            assert operator.switch_to(2) == 0
            assert "draining" in operator.relet_up("status")
            finish("first")
            until(lambda: "draining" not in operator.relet_up("status"))
            shutil.rmtree(site.release(1))

            begin("second")
            operator.upload(3, "import a_forgotten_dependency")
            assert operator.switch_to(3) == 4
            begin("meanwhile")
            shutil.rmtree(site.release(3))
            assert operator.switch_to(2) == 0
            finish("second")
            finish("meanwhile")

            begin("third")
            operator.upload(4)
            assert operator.switch_to(4) == 0
            begin("last")
            finish("third")
            finish("last")
        finally:
            for name in jobs:
                (site.shared / name).unlink(missing_ok=True)
            operator.relet_up("stop")

    releases = {"first": 1, "second": 2, "meanwhile": 2, "third": 2, "last": 4}
    expected = {f"{name} {step} in {number}": 1 for name, number in releases.items() for step in ("started", "ended")}
    assert Counter(effects.read_text().splitlines()) == expected
    assert list(tmp_path.rglob("*.db")) == [site.shared / "jobs.db"]
