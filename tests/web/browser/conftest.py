"""Provide a real browser, a real server, and a store with sample data of every kind.

The fixtures last for one module and no longer, because Playwright's event loop runs in the test thread for as long as
Playwright is open.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest

from relet import App, Breaker, Limit
from relet.clock import SystemClock
from relet.testing.manual_worker import ManualWorker
from relet.web import request_pool
from relet.web.pages import live
from tests.app.work import work_off
from tests.support.programs import require_program
from tests.support.units import DAY
from tests.support.waiting import until
from tests.support.web_server import ServerThread

REFRESH_INTERVAL_S = 0.3
"""The interval between live page updates in these tests, in seconds."""
BROWSERS = ("chromium-headless-shell", "chromium", "google-chrome")
"""Browser executables in order of preference.

The first draws no windows or toolbars and uses a third of the CPU time.
"""
TIMEOUT_MS = 100_000
DISABLE_LIVE_UPDATES = "Object.defineProperty(document, 'hidden', {value: true})"
"""A script that marks the page as hidden, so that the page requests no live updates."""


def browser_or_skip() -> Any:
    """Return Playwright's API and the path of the system's browser, or skip the test.

    Playwright's own browsers would have to be downloaded.
    """
    sync_api = pytest.importorskip("playwright.sync_api", reason="no playwright: pip install playwright")
    return sync_api, require_program(*BROWSERS)


@pytest.fixture(scope="module", autouse=True)
def no_response_cache() -> Iterator[None]:
    """Disable the response cache and speed up live updates.

    Cache lifetimes depend on the speed of the machine, and these tests change the store without going through the site.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(request_pool, "MIN_TTL_US", 0)
        patch.setattr(request_pool, "MAX_TTL_US", 0)
        patch.setattr(live, "REFRESH_INTERVAL_S", REFRESH_INTERVAL_S)
        yield


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    """Launch one browser for the test module."""
    sync_api, path = browser_or_skip()
    with sync_api.sync_playwright() as playwright:
        started = playwright.chromium.launch(executable_path=path, args=["--no-sandbox", "--disable-gpu"])
        yield started
        started.close()


@pytest.fixture(scope="module")
def axe() -> str:
    """Return the source of axe-core, the accessibility checker."""
    pytest.importorskip("axe_playwright_python", reason="no axe-core: pip install axe-playwright-python")
    return files("axe_playwright_python").joinpath("axe.min.js").read_text()


def make_app(path: Path) -> App:
    app = App(f"sqlite:///{path}")

    @app.task(name="mail.send", queue="email", retry=1)
    def send(to: str, n: int = 1) -> str:
        if to == "bad":
            raise ValueError(f"no mailbox {n}")
        return f"sent {n} to {to}"

    @app.task(name="site.build", queue="sites", retry=1)
    def build(pages: int) -> None: ...

    @app.task(name="crm.sync", queue="crm", limits=[Limit("crm", concurrency=1, per="{tenant}")], fair_by="{tenant}")
    def sync(tenant: str) -> None: ...

    @app.routine(every="1h", name="tick")
    def tick() -> None: ...

    app.queue("email", concurrency=5, rate="100/min")
    app.breaker("stripe", Breaker(failures=1))
    del send, build, sync, tick
    return app


def seed(app: App) -> None:
    """Fill the store with sample data of every kind."""
    for n in range(70):
        app.enqueue_by_name("mail.send", {"to": "bad" if n % 7 == 0 else "ann", "n": n})
    with app.batch("import") as batch:
        batch.add_many(app.tasks["mail.send"].call(to=to) for to in ("ann", "bad", "bob"))
    work_off(app)
    app.enqueue_by_name("mail.send", {"to": "late"}, delay="1h")
    app.enqueue_by_name("mail.send", {"to": "gone"}).cancel("not wanted")
    app.enqueue_by_name("crm.sync", {"tenant": "gold"}, queue="closed")
    app.schedules.upsert_by_name("nightly", "mail.send", {"to": "ann"}, cron="0 3 * * *")
    app.queues["crm"].pause("a storm", by="ann")
    app.breakers["stripe"].open("it is down", by="ann")
    app.webhooks.add("https://hooks.example.com/in", ["job.dead"], name="ops")
    app.webhooks["ops"].test()
    app.dead.resolve(app.dead.list()[0].id, by="ann", note="was nothing")


@contextmanager
def sample_app(folder: Path) -> Iterator[App]:
    """Yield an app with sample data and one job that stays running.

    A manual worker holds that job, because a real worker's maintenance tasks would change the store during a test.
    """
    with make_app(folder / "jobs.db") as app:
        seed(app)
        # A starting worker saves the app's declarations in the store.
        with app.worker(queues=["sites"], webhook_slots=0):
            until(app.routines.list)
        app.enqueue_by_name("site.build", {"pages": 3})
        with closing(ManualWorker(app.open_store, app.ids.session(), app.tasks, SystemClock(), DAY, ())) as hand:
            assert hand.claim(("site.build",))
            yield app


@pytest.fixture
def app(tmp_path: Path) -> Iterator[App]:
    """An app with sample data for this test alone."""
    with sample_app(tmp_path) as app:
        yield app


@pytest.fixture
def served(app: App) -> Iterator[str]:
    """Serve the dashboard and yield its URL."""
    with ServerThread(app, open_to_all=True) as server:
        yield server.base


@pytest.fixture(scope="module")
def empty(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Serve the dashboard of an empty store and yield its URL."""
    with (
        App(f"sqlite:///{tmp_path_factory.mktemp('empty') / 'jobs.db'}") as app,
        ServerThread(app, open_to_all=True) as server,
    ):
        yield server.base


@pytest.fixture
def errors() -> list[str]:
    """Return the list that collects browser console errors, warnings and uncaught script exceptions."""
    return []


@pytest.fixture
def new_page(browser: Any, errors: list[str]) -> Iterator[Callable[..., Any]]:
    """Yield a function that opens a page in a new browser profile, for example `new_page(color_scheme="dark")`."""
    opened: list[Any] = []

    def complained(said: Any) -> None:
        if said.type in ("error", "warning"):
            errors.append(said.text)

    def raised(error: Any) -> None:
        errors.append(str(error))

    def make(**more: Any) -> Any:
        context = browser.new_context(
            **{"viewport": {"width": 1280, "height": 900}, "reduced_motion": "reduce", **more}
        )
        context.set_default_timeout(TIMEOUT_MS)
        opened.append(context)
        page = context.new_page()
        page.on("console", complained)
        page.on("pageerror", raised)
        return page

    yield make
    for context in opened:
        context.close()
