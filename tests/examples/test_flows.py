"""Test the four example flows, both under a manual clock and as their make targets run them."""

import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from examples.flows import agent, approval, documents, gateway, model, order
from examples.flows.demos import DEMOS, write_documents
from relet.errors import JobFailed
from relet.testing import relet_test
from tests.support import warm

QUESTION = "Where is order 1042?"


@pytest.fixture(autouse=True)
def own_gateway(tmp_path, monkeypatch):
    monkeypatch.setenv("GATEWAY_DB", str(tmp_path / "gateway.db"))


@pytest.mark.slow
@pytest.mark.parametrize("step", ["reserve", "pay"])
@pytest.mark.parametrize(("country", "outcome"), [("DE", ("succeeded", 0, 4900)), ("AQ", ("dead", 1, 0))])
def test_order_is_either_charged_once_or_undone_when_the_worker_crashes(step, country, outcome):
    with relet_test(order.app) as t:
        order.set_stock("lamp", 1)
        job = order.fulfil.enqueue(order.Order(1, "lamp", 4900, country))
        t.crash(order.fulfil, at=step)
        t.run_until_idle(skip_ahead=True)
        assert (job.state, order.in_stock("lamp"), gateway.balance()) == outcome


@pytest.mark.slow
@pytest.mark.parametrize(
    ("days", "approved", "outcome", "notified"),
    [
        (2, True, ("approved", -50), ["manager", "me"]),
        (2, False, ("declined", 0), ["manager", "me"]),
        (5, True, ("approved", -50), ["manager", "director", "me"]),
        (7, True, ("declined", 0), ["manager", "director", "me"]),
    ],
)
def test_unanswered_expense_approval_escalates_to_the_director_and_finally_times_out(days, approved, outcome, notified):
    with relet_test(approval.app) as t:
        job = approval.claim.enqueue(7, "me", 50)
        for _ in range(days):
            t.run_until_idle()
            t.advance("1d")
        approval.app.emit("expense:7", approval.Decision(approved))
        t.run_until_idle()
        assert (job.result(0), gateway.balance()) == outcome
        assert [line.fields["to"] for line in job.logs] == notified
        assert job.read("status", str) == outcome[0]


def test_expense_publishes_for_whom_it_is_waiting():
    with relet_test(approval.app) as t:
        job = approval.claim.enqueue(7, "me", 50)
        t.run_until_idle()
        assert job.read("status", str) == "waiting for the manager"
        t.play("4d")
        assert job.read("status", str) == "waiting for the director"


@pytest.mark.parametrize("count", [0, 12])
def test_summarize_flow_includes_every_document_in_its_summary(tmp_path, count):
    write_documents(tmp_path, count)
    with relet_test(documents.app) as t:
        job = documents.summarize.enqueue(str(tmp_path))
        t.run_until_idle()
        summary = job.result(0)
    assert (summary.documents, summary.words, summary.topics.get("billing", 0)) == (count, 10 * count, count // 4)


@pytest.mark.slow
def test_example_agent_gives_the_same_answer_after_a_crash_at_any_step():
    with relet_test(agent.app) as t:
        t.crash_everywhere(agent.answer, QUESTION)


def test_agent_sends_one_api_request_per_conversation_turn(monkeypatch):
    requests = []

    class Messages(BaseHTTPRequestHandler):
        def do_POST(self):
            requests.append(body := json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(200 if self.headers["x-api-key"] == "right" else 401)
            self.end_headers()
            self.wfile.write(json.dumps(model.scripted(body["messages"], body["tools"])).encode())

    with HTTPServer(("127.0.0.1", 0), Messages) as server, relet_test(agent.app) as t:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("ANTHROPIC_BASE_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("ANTHROPIC_API_KEY", "right")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.setattr(agent, "complete", model.complete)
        job = agent.answer.enqueue(QUESTION)
        t.crash(agent.answer, at="track_parcel")
        t.run_until_idle(skip_ahead=True)
        monkeypatch.setenv("ANTHROPIC_API_KEY", "wrong")
        refused = agent.answer.enqueue(QUESTION)
        t.run_until_idle(skip_ahead=True)
        server.shutdown()
        assert "Leipzig" in job.result(0)
        assert [len(body["messages"]) for body in requests] == [1, 3, 5, 1]
        with pytest.raises(JobFailed, match="401"):
            refused.result(0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("example", "shared_url"), [*zip(DEMOS, ["postgres", "sqlite"] * 2, strict=True)], indirect=["shared_url"]
)
def test_each_example_flow_runs_successfully_on_a_real_worker(example, shared_url):
    command = [sys.executable, "-m", "examples.flows", example, "--url", shared_url]
    ran = warm.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stdout.endswith("As expected.\n")) == (0, True), ran.stdout + ran.stderr
