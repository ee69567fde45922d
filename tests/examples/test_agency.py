"""Test the agency example: each qualified lead gets one site, one email and one delivery, even if workers die."""

import hmac
import json
import os
import smtplib
import socket
import subprocess
import sys
from collections.abc import Iterator
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import msgspec
import pytest
from starlette.testclient import TestClient

from examples.agency import mail, records, tasks, writer
from examples.agency.leads import sample_leads
from examples.agency.mailbox import Mailbox
from examples.agency.service import service
from examples.agency.verify import verify
from relet import Task
from relet.testing import Harness, relet_test

ROOT = Path(__file__).parents[2]
QUALIFIED_LEAD = next(sample_leads(1))
STEPS = (tasks.judge, tasks.make_site, tasks.write_to_owner, tasks.publish, tasks.inspect, tasks.hand_over)
LATE_KILL = """
import os, signal, sys
from examples.agency.__main__ import main
from tests.support.waiting import until

def kill_late(pid, number, kill=os.kill):
    if number == signal.SIGSTOP:
        from examples.agency.demo import _is_idle
        os.kill = kill
        until(_is_idle, 100)
    kill(pid, number)

os.kill = kill_late
sys.exit(main())
"""
"""Runs the demo as if it had stalled until the workers finished all jobs."""


@pytest.fixture
def inbox(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Mailbox]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    monkeypatch.setattr(mail, "SERVER", address)
    mailbox = Mailbox(tmp_path / "mails")
    server = mailbox.listen(address)
    server.start()
    yield mailbox
    server.stop()


@pytest.fixture
def t(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Harness]:
    monkeypatch.setattr(tasks, "FOLDER", tmp_path)
    with relet_test(tasks.app) as harness:
        with tasks.app.transaction() as db:
            records.create_tables(db)
        yield harness


@pytest.mark.slow
def test_each_qualified_sales_lead_is_processed_exactly_once_and_unqualified_leads_are_skipped(
    t: Harness, inbox: Mailbox
) -> None:
    leads = list(sample_leads(10))
    tasks.app.enqueue_many(tasks.judge.call(lead) for lead in [*leads, *leads])
    t.run_until_idle(skip_ahead=True)
    found = verify(leads, inbox)
    assert (found.problems, found.qualified, found.reachable) == ([], 7, 6)
    errors = sorted(dead.error for dead in tasks.app.dead.list())
    assert [error.rpartition(": ")[2] for error in errors] == [
        "'(ask for the owner) plumber-9.example' is not an email address",
        "no such mailbox",
    ]


@pytest.mark.slow
@pytest.mark.parametrize("step", STEPS, ids=lambda step: step.name)
@pytest.mark.parametrize("moment", ["before_commit", "after_commit"])
def test_sales_lead_is_processed_exactly_once_when_the_worker_crashes_at_any_stage(
    t: Harness, inbox: Mailbox, step: Task[..., object], moment: str
) -> None:
    tasks.judge.enqueue(QUALIFIED_LEAD)
    t.run_at_most({one: int(STEPS.index(one) < STEPS.index(step)) for one in STEPS})
    t.crash(step, at=moment)  # type: ignore[arg-type]  `moment` is one of the accepted literals
    t.run_until_idle(skip_ahead=True)
    assert verify([QUALIFIED_LEAD], inbox).problems == []


def test_example_app_builds_a_website_for_a_sales_lead_received_by_webhook(t: Harness, inbox: Mailbox) -> None:
    """The request must be signed, and visits to the site are tracked."""
    client = TestClient(service(open_to_all=True), base_url="http://127.0.0.1")
    body = msgspec.json.encode([QUALIFIED_LEAD])
    signature = hmac.new(tasks.SECRET.encode(), body, sha256).hexdigest()
    assert client.post("/hooks/clay", content=body, headers={"X-Clay-Signature": "0" * 64}).status_code == 401
    assert client.post("/hooks/clay", content=body, headers={"X-Clay-Signature": signature}).status_code == 202
    t.run_until_idle(skip_ahead=True)
    assert verify([QUALIFIED_LEAD], inbox).problems == []
    assert QUALIFIED_LEAD.company in client.get(f"/visit/{QUALIFIED_LEAD.site}").text
    assert client.get(f"/open/{QUALIFIED_LEAD.site}.gif").headers["content-type"] == "image/gif"
    with tasks.app.transaction() as db:
        assert records.delivered(db) == [(QUALIFIED_LEAD.site, QUALIFIED_LEAD.company, 75, 1, 1)]
    assert QUALIFIED_LEAD.company in client.get("/").text


@pytest.mark.slow
def test_campaign_sends_one_reminder_per_unopened_email(t: Harness, inbox: Mailbox) -> None:
    leads = [lead for lead in sample_leads(5) if not lead.website]
    tasks.app.enqueue_many(tasks.judge.call(lead) for lead in leads)
    t.run_until_idle(skip_ahead=True)
    with tasks.app.transaction() as db:
        records.add_visit(db, leads[0].site, "open")
    tasks.campaign.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert verify(leads, inbox).problems == [], "three days have not passed"
    for _ in range(2):
        tasks.campaign.enqueue(days=0)
        t.run_until_idle(skip_ahead=True)
    assert verify(leads, inbox, unopened=[lead.site for lead in leads[1:]]).problems == []


@pytest.mark.slow
def test_rate_limit_starts_only_ten_deliveries_per_minute(t: Harness, inbox: Mailbox) -> None:
    tasks.app.enqueue_many(tasks.judge.call(lead) for lead in sample_leads(18))
    t.run_until_idle()
    with tasks.app.transaction() as db:
        assert (len(records.sites_at_stage(db, "mailed")), len(records.sites_at_stage(db, "delivered"))) == (12, 10)


@pytest.mark.slow
def test_temporary_smtp_failures_lose_no_email(t: Harness, inbox: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    answers = iter([ConnectionRefusedError()] * 3 + [refused(450)] * 4)
    send = smtplib.SMTP.send_message

    def send_message(*args: Any, **more: Any) -> object:
        if answer := next(answers, None):
            raise answer
        return send(*args, **more)

    monkeypatch.setattr(smtplib.SMTP, "send_message", send_message)
    tasks.judge.enqueue(QUALIFIED_LEAD)
    t.run_until_idle(skip_ahead=True)
    assert verify([QUALIFIED_LEAD], inbox).problems == []


def refused(code: int) -> smtplib.SMTPRecipientsRefused:
    return smtplib.SMTPRecipientsRefused({QUALIFIED_LEAD.email: (code, b"try again later")})


class FakeClaude(BaseHTTPRequestHandler):
    """A fake Claude API. It returns 429 five times, then a reply without JSON, then valid JSON in a code fence."""

    request_count = 0

    def do_POST(self) -> None:
        type(self).request_count += 1
        text = (
            f"Here it is:\n```json\n{writer.write_offline(QUALIFIED_LEAD).text}\n```"
            if self.request_count > 6
            else "Which company?"
        )
        usage = {"input_tokens": 1000, "output_tokens": 2000}
        answer = json.dumps({"content": [{"type": "text", "text": text}], "usage": usage}).encode()
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(429 if self.request_count <= 5 else 200)
        self.send_header("retry-after", "20")
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None: ...


@pytest.fixture
def claude(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(tasks.app, "settings", tasks.app.settings.override({"mock": "0"}))
    monkeypatch.setenv("ANTHROPIC_API_KEY", "a key")
    with HTTPServer(("127.0.0.1", 0), FakeClaude) as server:
        monkeypatch.setenv("ANTHROPIC_BASE_URL", f"http://127.0.0.1:{server.server_port}")
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield
        server.shutdown()


@pytest.mark.slow
def test_rate_limit_error_from_the_llm_pauses_the_queue_and_the_job_is_retried_later(
    claude: None, t: Harness, inbox: Mailbox
) -> None:
    tasks.judge.enqueue(QUALIFIED_LEAD)
    t.run_until_idle()
    assert tasks.app.queues["site"].status().pause_reason == "Claude is busy"
    t.run_until_idle(skip_ahead=True)
    assert verify([QUALIFIED_LEAD], inbox).problems == []
    assert str(tasks.app.costs.total()) == "6,000 tokens | $0.022", "the unparsable reply is billed too"


@pytest.mark.slow
@pytest.mark.parametrize("program", [("-m", "examples.agency"), ("-c", LATE_KILL)], ids=["on time", "late"])
def test_demo_completes_all_its_work_although_it_kills_a_worker_midway(
    tmp_path: Path, program: tuple[str, str]
) -> None:
    command = [sys.executable, *program, "--leads", "10"]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "Killed the primary worker (kill -9) while it was running" in ran.stdout
    assert "Total: 7 sites" in ran.stdout
