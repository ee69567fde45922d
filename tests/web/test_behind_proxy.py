"""Test a real `relet web` process with forwarding headers and behind a real nginx."""

import re
import socket
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import httpx2
import pytest

from relet import App
from tests.docs.pages import ROOT, blocks_of
from tests.support import warm
from tests.support.programs import require_program
from tests.support.waiting import until

WHOAMI = "/api/v1/whoami"
PAGES = "/admin/workers"

NGINX_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    SERVER
}
"""
BARE_SERVER = "server { listen 80; location / { proxy_pass http://127.0.0.1:8700; proxy_http_version VERSION; } }"


def documented_server() -> str:
    (block,) = [one for one in blocks_of(ROOT / "docs/how-to/dashboard.md") if "server_name jobs.example" in one.text]
    return block.text


@pytest.fixture
def nginx() -> str:
    return require_program("nginx")


@contextmanager
def relet_web(app: App, folder: Path, *flags: str) -> Generator[str]:
    """Start the server and yield its address. Its output goes to `web.log` in the folder."""
    log = folder / "web.log"
    command = [sys.executable, "-m", "relet", "web", "--url", app.url, "--port", "0", *flags]
    with log.open("w") as output, warm.Popen(command, stdout=output, stderr=output, cwd=folder) as server:
        try:
            until(lambda: "serving" in log.read_text(), 120)
            yield re.findall(r"serving (http://[\d.:]+)", log.read_text())[0]
        finally:
            server.terminate()


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


@contextmanager
def proxied(nginx: str, server_block: str, upstream: str, folder: Path) -> Generator[httpx2.Client]:
    """Start nginx on a free loopback port and yield a client of it."""
    address = free_address()
    server_block = server_block.replace("listen 80", f"listen {address}").replace("http://127.0.0.1:8700", upstream)
    (folder / "nginx.conf").write_text(NGINX_CONFIG.replace("SERVER", server_block))
    with subprocess.Popen([nginx, "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            until(lambda: (folder / "nginx.pid").exists() or process.poll() is not None, 120)
            assert process.poll() is None, "nginx did not start"
            with httpx2.Client(base_url=f"http://{address}", timeout=120, trust_env=False) as client:
                yield client
        finally:
            process.kill()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "status"), [((), 401), (("--auth", "on"), 401), (("--auth", "off"), 200)], ids=["default", "on", "off"]
)
def test_local_and_forwarded_requests_need_sign_in_unless_auth_is_turned_off(
    app: App, tmp_path: Path, flags: tuple[str, ...], status: int
):
    with (
        relet_web(app, tmp_path, *flags) as address,
        httpx2.Client(base_url=address, timeout=120, trust_env=False) as client,
    ):
        assert client.get(WHOAMI).status_code == status
        assert client.get("/metrics").status_code == status
        assert client.get("/livez").status_code == 200
        assert client.get(WHOAMI, headers={"x-forwarded-for": "203.0.113.9"}).status_code == status


@pytest.mark.slow
def test_link_that_the_server_prints_by_default_signs_in_an_admin(app: App, tmp_path: Path):
    with relet_web(app, tmp_path) as address, httpx2.Client(base_url=address, timeout=120, trust_env=False) as browser:
        until(lambda: "code=" in (tmp_path / "web.log").read_text(), 120)
        (code,) = re.findall(r"/sign-in/link\?code=(\S+)", (tmp_path / "web.log").read_text())
        assert browser.post("/sign-in", data={"code": code}).status_code == 303
        assert browser.get(WHOAMI).json()["role"] == "admin"


@pytest.mark.system
def test_user_can_sign_in_behind_documented_nginx_config(app: App, nginx: str, tmp_path: Path):
    token = app.tokens.add("ann", role="operator").token
    app.tasks["mail.send"].enqueue("ann")
    with (
        relet_web(app, tmp_path) as address,
        proxied(nginx, documented_server(), address, tmp_path) as browser,
    ):
        browser.headers.update({"host": "jobs.example:8080", "origin": "http://jobs.example:8080"})
        assert browser.post("/api/v1/tokens", json={"name": "visitor", "role": "admin"}).status_code == 401
        assert browser.get(PAGES).headers["location"].startswith("/sign-in")
        assert browser.get("/readyz").status_code == 200
        assert browser.get(WHOAMI, headers={"authorization": f"Bearer {token}"}).json()["name"] == "ann"

        assert browser.post("/sign-in", data={"token": token}).status_code == 303
        csrf = re.findall(r'name="csrf" value="([^"]+)"', browser.get(f"{PAGES}/queues/email").text)[0]
        assert browser.post(f"{PAGES}/do/queues.pause", data={"csrf": csrf, "name": "email"}).status_code == 303
        with browser.stream("GET", f"{PAGES}/events", params={"at": PAGES}) as stream:
            assert "event: patch" in stream.iter_lines()
    assert app.queues["email"].status().paused_at is not None


@pytest.mark.system
@pytest.mark.parametrize(("auth", "http_version", "status"), [("on", "1.1", 401), ("off", "1.0", 200)])
def test_requests_through_nginx_need_sign_in_even_without_forwarding_headers(
    app: App, nginx: str, tmp_path: Path, auth: str, http_version: str, status: int
):
    with (
        relet_web(app, tmp_path, "--auth", auth) as address,
        proxied(nginx, BARE_SERVER.replace("VERSION", http_version), address, tmp_path) as client,
    ):
        assert client.get(WHOAMI).status_code == status
