"""Put a password into the errors of a real worker, and check that it appears in no log, trace, webhook, API or CLI
output.
"""

import json

import pytest
from starlette.testclient import TestClient

from relet import App
from tests.contrib.programs import TIMEOUT_S, Folder
from tests.contrib.test_mcp import server, use
from tests.support.commands import run_command
from tests.support.receiver import Receiver
from tests.support.waiting import until

SECRET = "emases-nepo"
REDACTED = "shop:***@db.example"

FAIL = f"""
def fail():
    url = "postgresql://shop:{SECRET}@db.example/shop"
    raise OSError(f"cannot reach {{url}}")
"""

OUTLETS = """
import json, logging, traceback
import sentry_sdk
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from relet import App, Flow, Reject, Retry
from relet.contrib import otel, sentry

def write(name, text):
    with open(name, "a") as out:
        out.write(f"{text}\\n")  # One write, so that the lines of two threads do not mix.

class OwnHandler(logging.Handler):
    def emit(self, record):
        write("own_formatter.txt", logging.Formatter().format(record))
        write("own_attributes.txt", vars(record))
        if record.exc_info:
            details = traceback.TracebackException(*record.exc_info, capture_locals=True)
            write("own_exc_info.txt", "".join(details.format()))

class SentryFile(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        write("sentry.txt", json.dumps(envelope.get_event()))

app = App()
logging.getLogger("relet").addHandler(OwnHandler())
sentry_sdk.init(transport=SentryFile(), auto_enabling_integrations=False)
sentry.instrument(app, when="failed")
tracers = TracerProvider()
tracers.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(out=open("spans.txt", "a"))))
otel.instrument(app, tracer_provider=tracers)
"""

TASKS = """
@app.task(name="thread", retry=Retry(2, first=0))
def thread(): fail()

@app.task(name="async", retry=1)
async def on_loop(): fail()

@app.task(name="process", retry=1, executor="process")
def process(): fail()

@app.task(name="flow")
def flow(flow: Flow): flow.step(thread.call())

@app.task(name="rejects")
def rejects():
    try:
        fail()
    except OSError as error:
        raise Reject(str(error))

@app.around_run
def hook():
    try:
        yield
    finally:
        fail()

@app.on_dead()
def on_dead(job): fail()
"""
NAMES = ("thread", "async", "process", "flow", "rejects")


@pytest.mark.slow
@pytest.mark.parametrize("log_format", ["pretty", "json"])
def test_password_in_error_is_redacted_in_every_output(shared_url, log_format, tmp_path, capsys):
    (tmp_path / "tasks.py").write_text(OUTLETS + FAIL + TASKS)
    folder = Folder(tmp_path, RELET_URL=shared_url, RELET_WEBHOOK_ALLOW="127.0.0.0/8")
    with App(shared_url) as app, Receiver() as receiver:
        app.webhooks.add(receiver.url, ["job.dead"])
        jobs = {name: app.enqueue_by_name(name, {}) for name in NAMES}
        with folder.running("-m", "relet", "worker", "-A", "tasks", "--log-format", log_format) as worker:
            until(lambda: worker.poll() or len(receiver.received) == len(NAMES), TIMEOUT_S, 0.1)
        assert SECRET in app.dead.get(jobs["thread"].id).error, "the store keeps the error as it was raised"
        outlets = {path.name: path.read_text() for path in (*tmp_path.glob("*.txt"), *tmp_path.glob("*.log"))}
        outlets["webhooks"] = "".join(message.body.decode() for message in receiver.received)
        outlets |= read_http(app, jobs)
        outlets |= read_commands(shared_url, jobs, capsys)
        outlets["mcp"] = json.dumps(use(server(app), ("jobs_show", {"id": str(jobs["thread"].id)}))[1])

    assert {"0.log", "own_formatter.txt", "own_attributes.txt", "own_exc_info.txt", "sentry.txt", "spans.txt"} < set(
        outlets
    )
    assert [name for name, text in outlets.items() if SECRET in text] == []
    assert [name for name, text in outlets.items() if REDACTED not in text] == [], (
        "these outlets did not show the error"
    )


def read_http(app, jobs):
    job = jobs["thread"].id
    paths = [
        *("/api/v1/dead", f"/api/v1/jobs/{job}", f"/api/v1/jobs/{job}/events", "/api/admin/dead-letter-queue"),
        *("/admin/workers/dead", f"/admin/workers/jobs/{job}", f"/admin/workers/jobs/{jobs['flow'].id}"),
        *("/admin/workers/export/jobs.csv", "/admin/workers/export/dead-letters.csv"),
    ]
    with TestClient(app.dashboard(open_to_all=True)) as client:
        return {path: client.get(path).text for path in paths}


def read_commands(url, jobs, capsys):
    job = jobs["thread"].id
    commands = ["dead ls", f"jobs show {job}", f"why {job}", f"dead show {job}", f"jobs show {jobs['flow'].id}"]
    printed = {}
    for command in (*commands, *(f"{command} --json" for command in commands)):
        capsys.readouterr()
        run_command(*command.split(), "--url", url)
        printed[command] = "".join(capsys.readouterr())
    return printed


def test_password_is_redacted_in_an_error_that_stops_the_worker_during_startup(tmp_path):
    hook = "from relet import App\napp = App('sqlite:///jobs.db')\n@app.around_worker\ndef pool():\n    fail()\n    yield\n"
    (tmp_path / "tasks.py").write_text(FAIL + hook)
    printed = Folder(tmp_path).python("-m", "relet", "worker", "-A", "tasks", status=1)
    assert "in pool" in printed
    assert REDACTED in printed
    assert SECRET not in printed


@pytest.mark.slow
def test_password_is_redacted_in_an_error_raised_in_a_process_that_a_task_forked(tmp_path):
    task = """
import os
from relet import App
app = App("sqlite:///jobs.db")
@app.task(executor="process")
def forks():
    if os.fork() == 0:
        fail()
    os.wait()
if __name__ == "__main__":
    with app.worker():
        forks.enqueue().result("60s")
"""
    (tmp_path / "tasks.py").write_text(FAIL + task)
    printed = Folder(tmp_path).python("tasks.py")
    assert REDACTED in printed
    assert SECRET not in printed


SENTRY_LOGGING = """
import json, logging
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from relet import App, Reject
from relet.contrib.sentry import instrument

class SentryFile(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        with open("sentry.txt", "a") as out:
            out.write(json.dumps(envelope.get_event()) + "\\n")  # One write, so that two events do not mix.

logs = LoggingIntegration(event_level=logging.WARNING)
sentry_sdk.init(transport=SentryFile(), integrations=[logs], auto_enabling_integrations=False, attach_stacktrace=True)
app = App("sqlite:///jobs.db")

@app.task(name="rejects")
def rejects(password: str):
    raise Reject(f"postgresql://shop:{password}@db.example/shop")

@app.task(name="raises", retry=1)
def raises(password: str):
    raise OSError(f"postgresql://shop:{password}@db.example/shop")
"""


@pytest.mark.slow
@pytest.mark.parametrize("set_up", ["", "instrument(app)"], ids=["logging integration", "instrument"])
def test_password_passed_to_a_task_does_not_appear_in_the_local_variables_sent_to_sentry(tmp_path, set_up):
    (tmp_path / "tasks.py").write_text(SENTRY_LOGGING + set_up)
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        for name in ("rejects", "raises"):
            app.enqueue_by_name(name, {"password": SECRET})
    Folder(tmp_path).python("-m", "relet", "run", "--once", status=1)
    events = (tmp_path / "sentry.txt").read_text()
    assert sum(REDACTED in event for event in events.splitlines()) == 2
    assert SECRET not in events
