"""The containers of each example values file start, pass their probes, and finish a running job when they are stopped.

Each container runs in Bubblewrap as process 1 and as the pod's user, on a read-only root with the pod's two volumes.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest

from relet import App
from relet.clock import SECOND
from relet.settings import Settings
from tests.deploy.chart import DEPLOY, EXAMPLES, deployment_specs, rendered
from tests.support.programs import require_program
from tests.support.up import free_port
from tests.support.waiting import until

pytestmark = pytest.mark.system

START_SECONDS = 180
WORK = """
import pathlib, time

def work():
    pathlib.Path("/tmp/started").touch()
    while not pathlib.Path("/tmp/finish").exists():
        time.sleep(0.1)
    pathlib.Path("/tmp/finished").touch()
"""
APPLICATIONS = {
    "plain": {
        "tasks.py": f"{WORK}\nfrom relet import App\napp = App()\nwork = app.task(work)",
        "send.py": "import tasks\ntasks.work.enqueue()",
    },
    "django": {
        "mysite/settings.py": """
import os
from urllib.parse import urlsplit
url = urlsplit(os.environ["RELET_URL"])
DATABASES = {"default": {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": url.path[1:], "USER": url.username, "PASSWORD": url.password, "HOST": url.hostname, "PORT": url.port,
}}
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "shop", "relet.contrib.django"]
TASKS = {"default": {"BACKEND": "relet.contrib.django.Backend", "QUEUES": []}}
""",
        "shop/__init__.py": "",
        "shop/tasks.py": f"""{WORK}
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task
work = task(work)
""",
        "send.py": """
import django
django.setup()
from django.db import transaction
from shop.tasks import work
with transaction.atomic():
    work.enqueue()
    transaction.set_rollback(True)
work.enqueue()
""",
    },
    "celery": {
        "proj/__init__.py": "",
        "proj/celery.py": """
from celery import Celery
app = Celery("proj", broker="memory://", include=["proj.tasks"])
app.conf.worker_concurrency = 2
app.conf.beat_schedule = {"tick": {"task": "proj.tasks.tick", "schedule": 5}}
""",
        "proj/tasks.py": f"{WORK}\nfrom proj.celery import app\nwork = app.task(work)\n@app.task\ndef tick(): pass",
        "send.py": "from proj.tasks import work\nwork.delay()",
    },
}


class Pod:
    """Runs the commands of one rendered Deployment, with `application` as the image's working directory."""

    def __init__(self, deployment: dict[str, Any], application: Path, home: Path, url: str) -> None:
        self.spec = deployment["template"]["spec"]
        (self.container,) = self.spec["containers"]
        self.tmp = home / "tmp"
        self._application = application
        self._home = home
        self._url = url
        for volume in self.spec["volumes"]:
            (home / volume["name"]).mkdir(parents=True)

    def _sandboxed(self, container: dict[str, Any], command: list[str]) -> list[str]:
        user = str(self.spec["securityContext"]["runAsUser"])
        words = [require_program("bwrap"), "--die-with-parent", "--unshare-user", "--uid", user, "--gid", user]
        words += ["--unshare-pid", "--as-pid-1", "--unshare-uts", "--hostname", self._home.name]
        words += ["--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc", "--tmpfs", "/run"]
        for mount in container["volumeMounts"]:
            words += ["--bind", str(self._home / mount["name"]), mount["mountPath"]]
        for folder in (str(DEPLOY.parent), sys.prefix, sys.base_prefix):  # They may be below /tmp.
            words += ["--ro-bind", folder, folder]
        words += ["--ro-bind", str(self._application), "/run/app", "--remount-ro", "/run", "--chdir", "/run/app"]
        env = {
            "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
            "HOME": "/run/app",
            "HOSTNAME": self._home.name,
            "RELET_LOCK_DIR": "/run/relet",
            **{one["name"]: one.get("value", self._url) for one in container["env"]},
        }
        return [*words, "--clearenv", *(word for pair in env.items() for word in ("--setenv", *pair)), *command]

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self._sandboxed(self.container, [*command]), capture_output=True, text=True, check=False)

    def passes(self, probe: str) -> bool:
        return self.execute(*self.container[probe]["exec"]["command"]).returncode == 0

    @contextmanager
    def running(self, *further_args: str) -> Generator[subprocess.Popen[bytes]]:
        for init in self.spec["initContainers"]:
            subprocess.run(self._sandboxed(init, ["relet", *init["args"]]), check=True)
        command = [*self.container.get("command", ["relet"]), *self.container.get("args", ()), *further_args]
        with subprocess.Popen(self._sandboxed(self.container, command)) as sandbox:
            try:
                yield sandbox
            finally:
                sandbox.kill()

    @contextmanager
    def terminating(self, sandbox: subprocess.Popen[bytes]) -> Generator[None]:
        """Run the hook and then send SIGTERM to process 1 alone, during the block. Require an exit within the pod's time."""
        kill_at = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        (first,) = psutil.Process(sandbox.pid).children()

        def terminate() -> None:
            if hook := self.container.get("lifecycle", {}).get("preStop"):
                assert self.execute(*hook["exec"]["command"]).returncode == 0
            with suppress(psutil.NoSuchProcess):  # A worker's hook ends its container.
                first.terminate()

        with ThreadPoolExecutor(1) as kubelet:
            terminated = kubelet.submit(terminate)
            yield
            terminated.result()
        assert sandbox.wait(kill_at - time.monotonic()) == 0


@pytest.mark.parametrize(("example", "has_script"), [*((example, False) for example in EXAMPLES), ("plain", True)])
def test_example_runs_and_finishes_its_job_when_the_pod_is_terminated(
    tmp_path: Path, pg_url: str, example: str, has_script: bool
) -> None:
    application = tmp_path / "app"
    for name, text in APPLICATIONS[example].items():
        (application / name).parent.mkdir(parents=True, exist_ok=True)
        (application / name).write_text(text, "utf-8")
    specs = deployment_specs(rendered("-f", EXAMPLES[example]))
    pods = {name: Pod(spec, application, tmp_path / name, pg_url) for name, spec in specs.items()}
    worker, web = pods["relet-worker"], pods["relet-web"]
    if has_script:  # The image's entrypoint starts Relet without `exec`.
        worker.container["command"] = ["sh", "-c", 'relet "$@"; exit', "entrypoint"]
    port = free_port()
    with ExitStack() as stack:
        app = stack.enter_context(closing(App(pg_url)))
        on_loopback = {web: ("--host", "127.0.0.1", "--port", str(port))}
        others = {
            pod: stack.enter_context(pod.running(*on_loopback.get(pod, ())))
            for pod in pods.values()
            if pod is not worker
        }
        assert not worker.passes("startupProbe")
        sandbox = stack.enter_context(worker.running())
        until(lambda: worker.passes("startupProbe"), START_SECONDS, pause=1)
        assert all(worker.passes(name) for name in worker.container if name.endswith("Probe"))
        until(lambda: answers_probes(web, port), START_SECONDS, pause=1)
        if example == "celery":
            until(lambda: app.jobs.list(task="proj.tasks.tick", state="succeeded"), START_SECONDS, pause=1)

        sent = worker.execute("python", "send.py")
        assert sent.returncode == 0, sent.stderr
        until((worker.tmp / "started").exists)
        with worker.terminating(sandbox):
            time.sleep(Settings.load(env={}).grace_us / SECOND + 10)  # Only graceSeconds lets the job run this long.
            (worker.tmp / "finish").touch()
        assert (worker.tmp / "finished").exists()
        assert [job.state for job in app.jobs.list() if job.task.endswith("work")] == ["succeeded"]

        for pod, other in others.items():
            with pod.terminating(other):
                pass


def answers_probes(web: Pod, port: int) -> bool:
    paths = [probe["httpGet"]["path"] for name, probe in web.container.items() if name.endswith("Probe")]
    try:
        return all(httpx.get(f"http://127.0.0.1:{port}{path}", trust_env=False).is_success for path in paths)
    except httpx.TransportError:
        return False
