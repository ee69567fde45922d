"""Rehearse the import of "Relet on one page" with real workers on default settings, and count what it has fetched."""

import os
import socket
import socketserver
import struct
import sys
from collections.abc import Iterator
from threading import Event, Thread

import pytest

from relet import App
from tests.crash.harness import Harness, Process
from tests.docs.pages import ROOT, blocks_of
from tests.support.postgres import PostgresServer

pytestmark = pytest.mark.slow

PAGES = 2000
KILL_AT = 650
RESTART_AT = 1350
TIMEOUT_S = 240

(IMPORT,) = (block.text for block in blocks_of(ROOT / "docs/i-want-to.md") if "def import_orders" in block.text)
SHOP = """
import json, os, socket
import psycopg
from relet import App

app = App()

def fetch_page(page):
    with socket.create_connection(("127.0.0.1", int(os.environ["PARTNER_PORT"]))) as partner:
        partner.sendall(b"%d\\n" % page)
        return json.loads(partner.recv(100))

def save_rows(rows):
    with psycopg.connect(os.environ["RELET_URL"]) as db:
        db.execute("insert into orders select unnest(%s::integer[]) on conflict do nothing", [rows])
"""


class Partner(socketserver.ThreadingTCPServer):
    """Serves the pages, resets every hundredth connection, and holds back two pages until their fault has happened."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.requests: list[int] = []
        self.reached = {KILL_AT: Event(), RESTART_AT: Event()}
        self.released = {KILL_AT: Event(), RESTART_AT: Event()}

    def finish_request(self, request, _address) -> None:
        page = int(request.recv(100))
        self.requests.append(page)
        if len(self.requests) % 100 == 0:
            request.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            request.close()
            return
        if page in self.reached:
            self.reached[page].set()
            self.released[page].wait(TIMEOUT_S)
        request.sendall(b"[%d]" % page if page < PAGES else b"[]")


@pytest.fixture
def partner() -> Iterator[Partner]:
    with Partner() as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def start_worker(harness: Harness, partner: Partner) -> Process:
    env = {name: value for name, value in os.environ.items() if not name.startswith("RELET_")} | {
        "RELET_URL": harness.url,
        "PARTNER_PORT": str(partner.server_address[1]),
        "PYTHONPATH": str(harness.folder),
    }
    return harness._started([sys.executable, "-m", "relet", "worker", "-A", "importing"], env=env)


@pytest.mark.timeout(3 * TIMEOUT_S)
def test_import_finishes_despite_resets_a_kill_and_a_database_restart(
    own_server_harness: Harness, own_pg: PostgresServer, partner: Partner
):
    harness = own_server_harness
    harness.rows("create table orders (id integer primary key)")
    (harness.folder / "importing.py").write_text(SHOP + IMPORT)
    app = App(harness.url)
    job = app.enqueue_by_name("importing.import_orders", {})
    app.close()

    worker = start_worker(harness, partner)
    assert partner.reached[KILL_AT].wait(TIMEOUT_S)
    worker.kill()
    partner.released[KILL_AT].set()
    start_worker(harness, partner)
    assert partner.reached[RESTART_AT].wait(TIMEOUT_S)
    own_pg.kill()
    partner.released[RESTART_AT].set()
    own_pg.start()

    assert harness.ended(job, TIMEOUT_S).state == "succeeded"
    assert harness.rows("select count(*) from orders") == [(PAGES,)]
    history = harness.history(job)
    assert history.count("failure") >= 20
    assert "lost" in history
    assert partner.requests == sorted(partner.requests)
    assert len(partner.requests) <= PAGES + len(history)  # A run repeats at most the page at which the last one ended.
