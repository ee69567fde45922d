"""Run the Node and Go workers from examples/remote against a real `relet web`, without any Python worker."""

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from hashlib import sha256
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from relet import App
from tests.support.programs import missing_program, require_program
from tests.support.waiting import until

pytestmark = pytest.mark.system

EXAMPLE = Path(__file__).parents[3] / "examples" / "remote"
TIMEOUT_S = 90


@pytest.fixture(scope="module", params=["node", "go"])
def client(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    program = require_program(request.param)
    if request.param == "node":
        return [program, str(EXAMPLE / "worker.mjs")]
    if int(subprocess.check_output([program, "env", "GOVERSION"], text=True).split(".")[1][:2]) < 22:
        missing_program("the example needs Go 1.22")
    folder = tmp_path_factory.mktemp("go")
    env = {"HOME": str(folder), **os.environ, "CGO_ENABLED": "0"}
    subprocess.run([program, "build", "-o", folder / "worker", "worker.go"], cwd=EXAMPLE, env=env, check=True)
    return [str(folder / "worker")]


class LossyProxy(ThreadingHTTPServer):
    """A proxy between the workers and the server.

    It drops selected responses after the server has processed the request.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.target = 0
        self.drop: Counter[str] = Counter()
        self.answers: Counter[str] = Counter()


class ProxyHandler(BaseHTTPRequestHandler):
    server: LossyProxy

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        with suppress(OSError, HTTPException), closing(HTTPConnection("127.0.0.1", self.server.target)) as onward:
            onward.request(self.command, self.path, body, dict(self.headers))
            response = onward.getresponse()
            answer = json.loads(text := response.read())
            self.server.answers.update(answer.get("answers", ()))
            if field := next((name for name in +self.server.drop if answer.get(name)), None):
                self.server.drop[field] -= 1
                return
            self.send_response_only(response.status)
            self.end_headers()
            self.wfile.write(text)

    def do_DELETE(self) -> None:
        self.do_POST()


class Deployment:
    def __init__(self, url: str, client: list[str], stack: ExitStack, log: Path) -> None:
        self.app, self.network = stack.enter_context(App(url)), stack.enter_context(LossyProxy())
        self._client, self._stack, self._log = client, stack, log
        Thread(target=self.network.serve_forever).start()
        stack.callback(self.network.shutdown)
        self._token = self.app.tokens.add(
            "w", role="operator", scopes=["turns.take", "turns.queue.text"], by="ann"
        ).token

    def _start(self, command: list[str], env: dict[str, str], **more) -> subprocess.Popen[bytes]:
        process = self._stack.enter_context(subprocess.Popen(command, cwd=EXAMPLE, env={**os.environ, **env}, **more))
        self._stack.callback(process.kill)
        return process

    def server(self, lease: str, tasks: str = "tasks", **env: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "relet", "web", "-A", tasks, "--port", "0", "--auth", "on"]
        env |= {"RELET_URL": self.app.url, "RELET_LEASE": lease}
        with self._log.open("w") as log:
            process = self._start(command, env, stdout=log, stderr=log)
        until(lambda: "sign in with this link" in self._log.read_text(), TIMEOUT_S, 0.05)
        self.network.target = int(self._log.read_text().split("serving http://127.0.0.1:")[1].split("/")[0])
        return process

    def worker(self, token: str = "", **more) -> subprocess.Popen[bytes]:
        api = f"http://127.0.0.1:{self.network.server_port}"
        return self._start(self._client, {"RELET_SERVER": api, "RELET_TOKEN": token or self._token}, **more)

    def program(self, command: list[str], **env: str) -> subprocess.Popen[bytes]:
        """Start a worker other than the example's, with these environment variables."""
        api = f"http://127.0.0.1:{self.network.server_port}"
        return self._start(command, {"RELET_SERVER": api, "RELET_TOKEN": self._token, **env})

    def enqueue(self, text: str, seconds: float = 0, **options):
        return self.app.enqueue_by_name("text.digest", {"text": text, "seconds": seconds}, queue="text", **options)


@pytest.fixture
def deployment(shared_url: str, client: list[str], tmp_path: Path) -> Iterator[Deployment]:
    with ExitStack() as stack:
        yield Deployment(shared_url, client, stack, tmp_path / "web.log")


def wait_for_state(job, state: str) -> None:
    until(lambda: job.state == state, TIMEOUT_S, 0.05)


def digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()


def test_no_job_is_claimed_twice_when_http_responses_are_lost_or_the_server_is_killed(deployment: Deployment):
    server = deployment.server("5m")
    deployment.network.drop.update(jobs=2, answers=2)
    jobs = [deployment.enqueue(f"é{n}") for n in range(150)]
    worker = deployment.worker()
    assert [job.result(TIMEOUT_S) for job in jobs] == [digest(f"é{n}") for n in range(150)]
    failing, endless = deployment.enqueue("", max_attempts=2), deployment.enqueue("a", 600, timeout=600)
    wait_for_state(failing, "dead")
    assert "the text is empty" in failing.info().error
    assert not +deployment.network.drop
    assert deployment.network.answers["replayed"]
    server.kill()
    server = deployment.server("5m")
    endless.cancel(grace="5m")
    wait_for_state(endless, "cancelled")
    last = deployment.enqueue("last", 0.5)
    until(lambda: last.info().claims, TIMEOUT_S, 0.05)
    deployment.app.workers.drain(deployment.app.workers.list()[0].id)
    assert worker.wait(TIMEOUT_S) == 0
    assert last.state == "succeeded"
    assert {job.info().claims for job in (*jobs, endless, last)} == {1}
    server.terminate()
    assert server.wait(TIMEOUT_S) == 0


def test_job_of_a_killed_or_frozen_remote_worker_is_requeued_and_succeeds_exactly_once(deployment: Deployment):
    deployment.server("3s")
    job, killed = deployment.enqueue("a", 4), deployment.worker()
    wait_for_state(job, "running")
    killed.kill()
    wait_for_state(job, "ready")
    frozen = deployment.worker()
    wait_for_state(job, "running")
    frozen.send_signal(signal.SIGSTOP)
    wait_for_state(job, "ready")
    frozen.send_signal(signal.SIGCONT)  # The worker has lost its claim by now and must open a new session.
    assert job.result(TIMEOUT_S) == digest("a")
    outcomes = [one.outcome for one in job.attempts]
    assert len(outcomes) >= 3
    assert set(outcomes[:-1]) <= {"lost", "release"}
    frozen.terminate()
    assert frozen.wait(TIMEOUT_S) == 0


def test_remote_worker_exits_on_a_bad_token_and_can_stop_cleanly_while_the_server_is_down(deployment: Deployment):
    server = deployment.server("5m")
    refused = deployment.worker("wrong", stderr=subprocess.PIPE)
    assert b"the server refused this worker (401)" in refused.communicate(timeout=TIMEOUT_S)[1]
    assert refused.returncode == 1
    idle = deployment.worker(stderr=subprocess.PIPE)
    until(deployment.app.workers.list, TIMEOUT_S, 0.05)
    server.kill()
    assert idle.stderr
    assert b"trying again" in idle.stderr.readline()
    idle.terminate()
    assert idle.wait(TIMEOUT_S) == 0


ODD_WORKER = """
import { work } from "../../clients/node/relet.mjs";
const thrown = { bare: Object.create(null), retry: Object.assign(new Error("no"), { retry: 5n }) };
const deep = JSON.parse("[".repeat(1500) + "]".repeat(1500));
const results = { digits: 10n ** 5000n, deep, large: "x".repeat(1.4e6) };
const digest = ({ text }) => text in thrown ? Promise.reject(thrown[text]) : results[text];
await work("odd", { "text.digest": { params: ["text", "seconds"], run: digest } });
"""


def test_nodejs_worker_keeps_running_when_jobs_fail_with_unusual_errors_or_oversized_results(tmp_path: Path):
    with ExitStack() as stack:
        node = [require_program("node"), "--input-type=module", "-e", ODD_WORKER]
        deployment = Deployment(f"sqlite:///{tmp_path}/jobs.db", node, stack, tmp_path / "web.log")
        deployment.server("5m")
        jobs = [deployment.enqueue(text, max_attempts=1) for text in ("bare", "retry", "digits", "deep", "large")]
        worker = deployment.worker()
        until(lambda: worker.poll() or all(job.state == "dead" for job in jobs), TIMEOUT_S, 0.05)
        assert worker.poll() is None
        assert "nested deeper" in jobs[-2].info().error
        # Two such results would exceed Django's request size limit.
        assert "the result is too large" in jobs[-1].info().error


ENQUEUE_IN_NODE = """
import { enqueue, work } from "../../clients/node/relet.mjs";
await enqueue("text.digest", { text: "a" }, { maxAttempts: 1, tags: { from: "node" }, at: new Date() });
const stop = new AbortController();
const digest = (_, { signal }) => new Promise((_, reject) => (stop.abort(), (signal.onabort = reject)));
await work("node", { "text.digest": { params: ["text", "seconds"], run: digest } }, { grace: 0.1, signal: stop.signal });
"""


def test_nodejs_worker_requeues_its_running_job_at_shutdown(tmp_path: Path):
    with ExitStack() as stack:
        node = [require_program("node"), "--input-type=module", "-e", ENQUEUE_IN_NODE]
        deployment = Deployment(f"sqlite:///{tmp_path}/jobs.db", node, stack, tmp_path / "web.log")
        deployment.server("5m")
        deployment.network.drop.update(id=1)
        token = deployment.app.tokens.add("both", role="operator", scopes=["turns.*", "jobs.enqueue"], by="ann").token

        assert deployment.worker(token).wait(TIMEOUT_S) == 0

        (job,) = deployment.app.jobs.list()
        assert (job.state, job.claims) == ("ready", 1)
        assert not +deployment.network.drop
