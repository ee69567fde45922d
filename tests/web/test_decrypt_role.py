"""`decrypt_role` also holds for the routes of remote workers, for new worker tokens and for webhooks."""

import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest
from starlette.testclient import TestClient

from relet import App
from tests.support.apps import app_with
from tests.support.commands import run_command

API = "/api/v1"
KEY = "k" * 43
SECRET = "passport-of-a-customer"
WORKER = {"worker": "node", "tasks": ["resize"]}
WEBHOOK = {"url": "https://example.com/hook", "events": ["job.dead"]}

Serve = Callable[..., tuple[App, TestClient]]


@pytest.fixture
def serve(shared_url: str) -> Iterator[Serve]:
    """Return a function that makes an app with one remote task, and a client of its server."""
    with ExitStack() as stack:

        def make(decrypt_role: str, keys: str = KEY, *, open_to_all: bool = False) -> tuple[App, TestClient]:
            app = stack.enter_context(app_with(shared_url, keys=keys, decrypt_role=decrypt_role))

            def resize(path: str) -> None: ...

            app.task(name="resize", executor="remote", queue="images")(resize)
            return app, stack.enter_context(TestClient(app.dashboard(open_to_all=open_to_all)))

        yield make


def bearer(app: App, role: str, *scopes: str) -> dict[str, str]:
    return {"authorization": f"Bearer {app.tokens.add('ann', role=role, scopes=scopes or ['*']).token}"}


def take_job(site: TestClient, headers: dict[str, str]) -> str:
    """Act as a worker, and return the argument of the one job that it receives."""
    opened = site.post(f"{API}/turns", json=WORKER, headers=headers)
    assert opened.status_code == 201, opened.text
    (job,) = site.post(
        f"{API}/turns/{opened.json()['session']}", json={"holding": [], "take": 1}, headers=headers
    ).json()["jobs"]
    return job["args"]["path"]


@pytest.mark.slow
@pytest.mark.parametrize(("decrypt_role", "role"), [("nobody", "admin"), ("admin", "operator")])
def test_token_with_wildcard_scopes_cannot_fetch_encrypted_jobs_as_a_remote_worker(
    serve: Serve, decrypt_role: str, role: str
):
    app, site = serve(decrypt_role)
    job = app.tasks["resize"].enqueue(SECRET)
    worker = bearer(app, "operator", "turns.*")
    session = site.post(f"{API}/turns", json=WORKER, headers=worker).json()["session"]
    cursor = site.post(f"{API}/work", json=WORKER, headers=worker).json()["cursor"]
    requests = [
        ("/turns", WORKER),
        ("/work", WORKER),
        ("/work", {**WORKER, "cursor": cursor}),
        (f"/turns/{session}", {"holding": [], "take": 1}),
        (f"/turns/{session}", {"holding": [], "take": 1, "wait": 1}),
    ]
    for scopes in (["*"], ["*.*"], ["t*"], ["*.take", "turns.queue.images"], ["*", "turns.queue.*"]):
        headers = bearer(app, role, *scopes)
        for path, body in requests:
            answer = site.post(API + path, json=body, headers=headers)
            assert (answer.status_code, "--scope turns.take" in answer.text) == (403, True), (scopes, path)
    assert job.info().claims == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("decrypt_role", "keys", "role", "scopes"),
    [
        ("nobody", KEY, "operator", ["turns.take", "turns.queue.images"]),
        ("nobody", KEY, "operator", ["turns.*"]),
        ("nobody", "", "operator", []),
        ("operator", KEY, "operator", []),
        ("admin", KEY, "admin", []),
    ],
    ids=["named scope", "all worker scopes", "no encryption", "operator may decrypt", "admin may decrypt"],
)
def test_remote_worker_with_a_permitted_token_receives_job_arguments_in_plain_text(
    serve: Serve, decrypt_role: str, keys: str, role: str, scopes: list[str]
):
    app, site = serve(decrypt_role, keys)
    app.tasks["resize"].enqueue(SECRET)
    assert take_job(site, bearer(app, role, *scopes)) == SECRET


def test_admin_cannot_act_as_a_remote_worker_without_permission_to_decrypt(serve: Serve):
    app, site = serve("nobody")
    page = site.post("/sign-in", data={"token": app.tokens.add("ann", role="admin").token})
    csrf = re.findall(r'name="csrf" value="([^"]+)"', page.text)[0]
    answer = site.post(f"{API}/turns", json=WORKER, headers={"x-relet-csrf": csrf})
    assert (answer.status_code, "decrypt_role=nobody" in answer.text) == (403, True)


def test_missing_token_error_suggests_a_command_that_creates_a_working_token(
    serve: Serve, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
):
    app, site = serve("nobody", open_to_all=True)
    app.tasks["resize"].enqueue(SECRET)
    refusal = site.post(f"{API}/turns", json=WORKER)
    assert refusal.status_code == 403

    monkeypatch.setenv("RELET_KEYS", KEY)
    monkeypatch.setenv("RELET_DECRYPT_ROLE", "nobody")
    command = refusal.json()["detail"].rpartition(": relet ")[2].replace("QUEUE", "images")
    assert run_command(*shlex.split(command), "--url", app.url) == 0
    assert take_job(site, {"authorization": f"Bearer {capsys.readouterr().out.strip()}"}) == SECRET


@pytest.mark.slow
@pytest.mark.parametrize(("decrypt_role", "allowed"), [("nobody", False), ("admin", True)])
def test_admin_needs_decrypt_permission_to_create_worker_tokens_or_webhooks(
    serve: Serve, decrypt_role: str, allowed: bool
):
    app, site = serve(decrypt_role)
    site.headers.update(bearer(app, "admin"))
    for scope in ("turns.take", "turns.*", "turns.t?ke"):
        answer = site.post(f"{API}/tokens", json={"name": "mine", "role": "operator", "scopes": ["*", scope]})
        assert answer.status_code == (201 if allowed else 403), scope
    assert site.put(f"{API}/webhooks/mine", json=WEBHOOK).status_code == (200 if allowed else 403)
    assert len(app.webhooks.list()) == int(allowed)

    assert site.post(f"{API}/tokens", json={"name": "bob", "role": "operator"}).status_code == 201
    app.webhooks.add(WEBHOOK["url"], WEBHOOK["events"], name="from-python")
