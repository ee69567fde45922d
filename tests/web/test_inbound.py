"""Test inbound webhooks. Each event creates one job, and only if its signature is valid."""

import base64
import hashlib
import hmac
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
import standardwebhooks
from starlette.testclient import TestClient

from relet import App, Received
from relet.errors import DefinitionError
from tests.app.work import work_off

SECRET = "whsec_" + base64.b64encode(b"k" * 32).decode()
OLD_SECRET = "whsec_" + base64.b64encode(b"o" * 32).decode()
PLAIN = "a shared secret that nobody guesses"
BODY = b'{"type":"lead.created","lead":{"email":"ann@example.com"}}'


@pytest.fixture
def hooked(app: App) -> App:
    @app.inbound("clay", secret=[SECRET, OLD_SECRET], queue="leads")
    def lead(event: Received) -> Any:
        return [event.id, event.json()["lead"]["email"]]

    @app.inbound("github", secret=PLAIN, style="github")
    def pushed(event: Received) -> str:
        return event.type

    @app.inbound("partner", secret=PLAIN, style="plain", header="X-Partner-Signature")
    def told(event: Received) -> str:
        return event.raw

    del lead, pushed, told
    return app


@pytest.fixture
def site(hooked: App) -> Iterator[TestClient]:
    with TestClient(hooked.dashboard(), raise_server_exceptions=False) as client:
        yield client


def signed(event_id: str = "msg_1", body: bytes = BODY, secret: str = SECRET, ago: float = 0) -> dict[str, str]:
    at = datetime.now(UTC) - timedelta(seconds=ago)
    signature = standardwebhooks.Webhook(secret).sign(event_id, at, body.decode())
    return {"webhook-id": event_id, "webhook-timestamp": str(int(at.timestamp())), "webhook-signature": signature}


def hmac_hex(body: bytes = BODY) -> str:
    return hmac.new(PLAIN.encode(), body, hashlib.sha256).hexdigest()


def test_signed_webhook_that_is_received_repeatedly_creates_one_job(hooked: App, site: TestClient):
    first = site.post("/hooks/clay", content=BODY, headers=signed())
    assert (first.status_code, first.json()["created"]) == (202, True)
    for secret in (SECRET, OLD_SECRET):
        again = site.post("/hooks/clay", content=BODY, headers=signed(secret=secret))
        assert (again.status_code, again.json()) == (200, {"job_id": first.json()["job_id"], "created": False})
    work_off(hooked)
    assert hooked.job(first.json()["job_id"]).result(0) == ["msg_1", "ann@example.com"]
    assert site.post("/hooks/clay", content=BODY, headers=signed()).json()["created"] is False, (
        "even after the job finished"
    )
    assert site.post("/hooks/clay", content=BODY, headers=signed("msg_2")).json()["created"]
    assert [job.queue for job in hooked.jobs.list()] == ["leads", "leads"]


def test_forged_modified_or_stale_event_creates_no_job(hooked: App, site: TestClient):
    good = signed()
    for headers, body in (
        ({}, BODY),
        ({**good, "webhook-id": "msg_2"}, BODY),
        ({**good, "webhook-timestamp": str(int(good["webhook-timestamp"]) + 1)}, BODY),
        (good, BODY.replace(b"ann", b"eve")),
        (signed(secret="whsec_" + base64.b64encode(b"x" * 32).decode()), BODY),
        (signed(ago=600), BODY),
        (signed(ago=-600), BODY),
        ({**good, "webhook-signature": "v1," + "A" * 44}, BODY),
        ({**good, "webhook-signature": good["webhook-signature"].replace("v1,", "v2,")}, BODY),
        ({**good, "webhook-timestamp": "soon"}, BODY),
    ):
        answer = site.post("/hooks/clay", content=body, headers=headers)
        assert (answer.status_code, answer.json()["type"]) == (401, "urn:relet:problem:forged"), headers
    assert hooked.jobs.list() == []


def test_webhook_signature_cannot_be_reused_for_a_different_message(hooked: App, site: TestClient):
    """The signature covers "id.time.body", so moving the start of the body into the headers must not pass."""
    time = int(signed()["webhook-timestamp"])
    headers = signed(body=f"{time}.5".encode())
    assert site.post("/hooks/clay", content=f"{time}.5", headers=headers).status_code == 202
    moved = {**headers, "webhook-id": f"msg_1.{headers['webhook-timestamp']}", "webhook-timestamp": str(time)}
    assert site.post("/hooks/clay", content="5", headers=moved).status_code == 401
    assert len(hooked.jobs.list()) == 1


def test_github_event_is_deduplicated_by_body_regardless_of_delivery_id(hooked: App, site: TestClient):
    headers = {"x-hub-signature-256": f"sha256={hmac_hex()}", "x-github-event": "push", "x-github-delivery": "d-1"}
    made = site.post("/hooks/github", content=BODY, headers=headers).json()
    replayed = site.post("/hooks/github", content=BODY, headers={**headers, "x-github-delivery": "d-2"}).json()
    assert replayed == {"job_id": made["job_id"], "created": False}
    work_off(hooked)
    assert hooked.job(made["job_id"]).result(0) == "push"
    assert site.post("/hooks/github", content=BODY, headers={"x-hub-signature-256": hmac_hex()}).status_code == 401


def test_hmac_signature_may_be_hex_or_base64(hooked: App, site: TestClient):
    """The task gets the body unchanged."""
    digest = bytes.fromhex(hmac_hex())
    made = [
        site.post("/hooks/partner", content=BODY, headers={"x-partner-signature": said}).json()
        for said in (digest.hex(), base64.b64encode(digest).decode(), f"sha256={digest.hex()}")
    ]
    assert [one["created"] for one in made] == [True, False, False]
    work_off(hooked)
    assert hooked.job(made[0]["job_id"]).result(0) == BODY.decode()


def test_authorization_and_cookie_headers_of_an_incoming_webhook_are_not_stored(hooked: App, site: TestClient):
    site.post(
        "/hooks/clay", content=BODY, headers={**signed(), "authorization": "Bearer hunter2", "cookie": "a=hunter2"}
    )
    (job,) = hooked.jobs.list()
    with hooked._shared_store.use() as store:
        row = store.insights.job(job.id.bytes)
    assert row is not None
    assert "hunter2" not in row.args


def stripe_headers(secret: str, body: bytes, ago: int = 0) -> dict[str, str]:
    at = int(datetime.now(UTC).timestamp()) - ago
    made = hmac.new(secret.encode(), f"{at}.".encode() + body, hashlib.sha256).hexdigest()
    return {"stripe-signature": f"t={at},v1={'0' * 64},v1={made},v0=x"}


def slack_headers(secret: str, body: bytes, ago: int = 0) -> dict[str, str]:
    at = int(datetime.now(UTC).timestamp()) - ago
    made = hmac.new(secret.encode(), f"v0:{at}:".encode() + body, hashlib.sha256).hexdigest()
    return {"x-slack-request-timestamp": str(at), "x-slack-signature": f"v0={made}"}


@pytest.mark.parametrize(
    ("signs", "name"), [(stripe_headers, "id"), (slack_headers, "event_id")], ids=["stripe", "slack"]
)
@pytest.mark.parametrize("secret", [SECRET, "whsec_abcDEF0123456789abcDEF0123456789xyz"])
def test_stripe_and_slack_signatures_are_verified_with_the_secret_exactly_as_given(
    app: App, signs: Any, name: str, secret: str
):
    @app.inbound("them", secret=secret)
    def paid(event: Received) -> str:
        return f"{event.id} {event.type}"

    body = f'{{"{name}": "evt_1", "type": "charge.succeeded"}}'.encode()
    with TestClient(app.dashboard()) as site:
        first = site.post("/hooks/them", content=body, headers=signs(secret, body)).json()
        again = site.post(
            "/hooks/them", content=body + b" ", headers=signs(secret, body + b" ", 9)
        ).json()  # This is a retry with a new signature.
        assert (first["created"], again["created"], again["job_id"]) == (True, False, first["job_id"])
        for wrong in (signs(secret, body, 301), signs(OLD_SECRET, body), signs(secret, body + b"x")):
            assert site.post("/hooks/them", content=body, headers=wrong).status_code == 401
    assert work_off(app) == 1
    assert app.job(first["job_id"], paid).result(0) == "evt_1 charge.succeeded"


def test_slack_url_verification_challenge_is_answered(app: App):
    app.inbound("slack", secret=PLAIN)(lambda event: None)
    body = b'{"type": "url_verification", "challenge": "3eZbrw1a"}'
    with TestClient(app.dashboard()) as site:
        assert site.post("/hooks/slack", content=body, headers=slack_headers(PLAIN, body)).json() == {
            "challenge": "3eZbrw1a"
        }
        assert site.post("/hooks/slack", content=body, headers=slack_headers(OLD_SECRET, body)).status_code == 401
    assert app.jobs.list() == []


def test_svix_headers_are_accepted_as_standard_webhook_headers(hooked: App, site: TestClient):
    headers = {name.replace("webhook", "svix"): value for name, value in signed("msg_7").items()}
    first = site.post("/hooks/clay", content=BODY, headers=headers)
    assert (first.status_code, site.post("/hooks/clay", content=BODY, headers=signed("msg_7")).status_code) == (
        202,
        200,
    )


def test_github_webhooks_can_be_deduplicated_by_delivery_id(app: App):
    @app.inbound("github", secret=PLAIN, style="github", known_by="delivery")
    def pushed(event: Received) -> str:
        return event.json()["ref"]

    body = b"payload=%7B%22ref%22%3A+%22main%22%7D"
    form = {"content-type": "application/x-www-form-urlencoded", "x-hub-signature-256": f"sha256={hmac_hex(body)}"}
    with TestClient(app.dashboard()) as site:
        made = [
            site.post("/hooks/github", content=body, headers={**form, "x-github-delivery": delivery}).json()["created"]
            for delivery in ("a", "b", "a")
        ]
    assert made == [True, True, False]
    assert work_off(app) == 2
    assert {app.job(job.id, pushed).result(0) for job in app.jobs.list()} == {"main"}


def test_webhook_rejected_because_its_queue_is_closed_is_accepted_after_the_queue_reopens(
    hooked: App, site: TestClient
):
    hooked.queues["leads"].close("over")
    assert site.post("/hooks/clay", content=BODY, headers=signed()).status_code == 409
    hooked.queues["leads"].resume()
    assert site.post("/hooks/clay", content=BODY, headers=signed()).json()["created"]
    assert site.post("/hooks/nobody", content=BODY, headers=signed()).status_code == 404


def test_inbound_webhook_with_weak_secret_or_invalid_definition_is_rejected(app: App):
    wrong: list[tuple[str | list[str], Any, str]] = [
        ("", "plain", "0 bytes"),
        ("short", "github", "can be guessed"),
        ([], "standard", "no secret"),
        ("whsec_*", "standard", "base64"),
        (PLAIN, "own", "is not one of"),
    ]
    for secret, style, why in wrong:
        with pytest.raises(DefinitionError, match=why):
            app.inbound("x", secret=secret, style=style)  # type: ignore[arg-type]

    def two(event: Received, more: int) -> None: ...

    with pytest.raises(DefinitionError, match="must take the event as its only required parameter"):
        app.inbound("x", secret=PLAIN)(two)


def test_unprefixed_webhook_secret_may_be_base64_or_plain_text(app: App):
    bare = SECRET.removeprefix("whsec_")

    @app.inbound("bare", secret=bare)
    def received(event: Received) -> None: ...

    as_text = base64.b64encode(bare.encode()).decode()
    with TestClient(app.dashboard()) as site:
        answers = [
            site.post("/hooks/bare", content=BODY, headers=signed(f"msg_{number}", secret=secret)).status_code
            for number, secret in enumerate((bare, as_text, OLD_SECRET))
        ]
    assert answers == [202, 202, 401]


@pytest.mark.parametrize(
    ("size", "status", "logged"),
    [(300_000, 422, "raise the setting max_payload"), (5_000_000, 413, "exceeds 4,194,304")],
)
def test_oversized_event_is_refused_and_logged(
    hooked: App, caplog: pytest.LogCaptureFixture, size: int, status: int, logged: str
):
    body = b"x" * size
    with TestClient(hooked.dashboard()) as site:
        answer = site.post("/hooks/github", content=body, headers={"x-hub-signature-256": f"sha256={hmac_hex(body)}"})
    assert answer.status_code == status
    (message,) = caplog.messages
    assert "POST /hooks/github" in message
    assert logged in message
    assert not list(hooked.jobs.list())


def declare_crm(app: App, **options: Any) -> None:
    @app.inbound("crm", secret=PLAIN, style="plain", **options)
    def changed(event: Received) -> None: ...


def post_plain(site: TestClient, body: bytes) -> Any:
    return site.post("/hooks/crm", content=body, headers={"x-signature": hmac_hex(body)})


@pytest.mark.parametrize("options", [{}, {"debounce": "1m"}], ids=["unique", "debounce"])
def test_event_whose_unique_key_is_taken_is_answered_with_the_existing_job(app: App, options: dict[str, Any]):
    declare_crm(app, unique="lead:{event.data.lead}", **options)
    with TestClient(app.dashboard()) as site:
        post_plain(site, b'{"lead": 7, "n": 1}')
        answers = [post_plain(site, b'{"lead": 7, "n": 2}') for _ in range(2)]

    (job,) = app.jobs.list()
    for answer in answers:
        assert (answer.status_code, answer.json()) == (200, {"job_id": str(job.id), "created": False})


@pytest.mark.parametrize(
    ("options", "status", "logged"),
    [
        ({"order": "account:{event.data.account}"}, 400, "cannot be filled in"),
        ({"queue": "drained"}, 409, "was closed by ann"),
    ],
    ids=["missing key", "drained queue"],
)
def test_signed_event_that_cannot_be_enqueued_is_logged(
    app: App, caplog: pytest.LogCaptureFixture, options: dict[str, Any], status: int, logged: str
):
    declare_crm(app, **options)
    app.queues["drained"].close(by="ann")
    with TestClient(app.dashboard()) as site:
        assert post_plain(site, BODY).status_code == status

    (message,) = caplog.messages
    assert "POST /hooks/crm refused the signed event" in message
    assert logged in message
    assert "max_payload" not in message
