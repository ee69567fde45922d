"""Run the configuration of the single sign-on guide with a real nginx and a real oauth2-proxy."""

import re
import secrets
import subprocess
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

import httpx2
import pytest

from relet import App
from tests.docs.pages import ROOT, blocks_of
from tests.support.identity_provider import IdentityProvider
from tests.support.programs import require_program
from tests.support.waiting import until
from tests.web.test_behind_proxy import free_address, proxied, relet_web

pytestmark = [pytest.mark.system, pytest.mark.parametrize("shared_url", ["sqlite"], indirect=True)]

MANUAL = [ROOT / "docs/how-to/dashboard.md", ROOT / "docs/reference/dashboard.md"]
PAGES = "/relet/admin/workers"
WHOAMI = "/relet/api/v1/whoami"
FORGED = {"x-forwarded-user": "eve", "x-forwarded-groups": "platform"}


def documented(word: str) -> str:
    (text,) = [one.text for page in MANUAL for one in blocks_of(page) if word in one.text]
    return text


@contextmanager
def oauth2_proxy(folder: Path, replacements: dict[str, str]) -> Generator[None]:
    config = documented("oidc_issuer_url")
    for example, local in replacements.items():
        assert example in config
        config = config.replace(example, local)
    (folder / "oauth2.cfg").write_text(config)
    command = [require_program("oauth2-proxy"), "--config=oauth2.cfg", "--cookie-secure=false", "--cookie-refresh=1s"]
    env = {"OAUTH2_PROXY_CLIENT_SECRET": "unchecked", "OAUTH2_PROXY_COOKIE_SECRET": secrets.token_hex(16)}
    with subprocess.Popen(command, cwd=folder, env=env) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.fixture
def provider() -> Iterator[IdentityProvider]:
    with IdentityProvider(["ops", *(str(uuid4()) for _ in range(100))]) as started:
        yield started


@pytest.fixture
def browser(app: App, provider: IdentityProvider, tmp_path: Path) -> Iterator[httpx2.Client]:
    flags = documented("platform=admin").partition("-A tasks")[2].split()
    address = free_address()
    server = documented("server_name tools.example").replace("127.0.0.1:4180", address)
    app.tasks["mail.send"].enqueue("ann")
    with relet_web(app, tmp_path, *flags) as web, proxied(require_program("nginx"), server, web, tmp_path) as client:
        client.headers["origin"] = str(client.base_url)
        replacements = {
            "127.0.0.1:4180": address,
            "http://127.0.0.1:8700": web,
            "https://login.example": provider.issuer,
            "https://tools.example": str(client.base_url),
        }
        with oauth2_proxy(tmp_path, replacements):
            until(lambda: client.get("/relet/livez").status_code != 502, 120)
            yield client


def test_user_with_many_groups_signs_in_and_uses_the_pages(app: App, browser: httpx2.Client):
    link = f"{PAGES}/jobs?queue=email&state=ready"
    arrived = browser.get(link, follow_redirects=True)
    assert (arrived.status_code, arrived.url.raw_path.decode()) == (200, link)
    assert "_oauth2_proxy_2" in browser.cookies, "the session fills several cookies"

    page = browser.get("/relet/", follow_redirects=True).text
    links = set(re.findall(r'(?:href|src|action)="(/[^"]*)"', page))
    assert [link for link in links if not link.startswith("/relet/")] == []
    assert {browser.get(link).status_code for link in links if ".css" in link or ".js" in link} == {200}
    form = dict(re.findall(r'name="(csrf|back)" value="([^"]+)"', browser.get(f"{PAGES}/queues/email").text))
    paused = browser.post(f"{PAGES}/do/queues.pause", data={**form, "name": "email"}, headers=FORGED)
    assert paused.headers["location"].startswith(f"{PAGES}/queues/email")
    assert app.queues["email"].status().paused_by == "ann@example.com"
    with browser.stream("GET", re.findall(r'data-events="([^"]+)"', page)[0]) as stream:
        assert "event: patch" in stream.iter_lines()


def test_refreshed_session_reaches_the_browser_with_the_new_groups(browser: httpx2.Client, provider: IdentityProvider):
    browser.get(PAGES, follow_redirects=True)
    assert browser.get(WHOAMI, headers=FORGED).json()["role"] == "operator"
    before = set(browser.cookies.values())

    provider.groups[0] = "platform"
    until(lambda: browser.get(WHOAMI).json()["role"] == "admin")

    assert before.isdisjoint(browser.cookies.values())
    assert browser.get(PAGES).status_code == 200


def test_user_without_groups_cannot_supply_them(browser: httpx2.Client, provider: IdentityProvider):
    provider.groups = []

    refused = browser.get(PAGES, headers=FORGED, follow_redirects=True)

    assert refused.status_code == 403
    assert "names no group" in refused.text


def test_programs_need_a_token_and_are_never_sent_to_the_sign_in(app: App, browser: httpx2.Client):
    token = {"authorization": f"Bearer {app.tokens.add('script', role='viewer').token}"}

    for path in (WHOAMI, "/relet/metrics"):
        assert [browser.get(path, headers=sent).status_code for sent in (token, {}, FORGED)] == [200, 401, 401]
    assert browser.get("/relet/cluster/health").status_code == 200
    assert browser.post("/relet/hooks/unknown").status_code == 404
    assert browser.get(PAGES, headers=FORGED).status_code == 302
