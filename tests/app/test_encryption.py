"""Test encryption at rest: dumps contain no plaintext, and the web interface decrypts only for authorized roles."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
from cryptography.exceptions import UnsupportedAlgorithm
from starlette.testclient import TestClient

from relet import App, Breaker, Context, Flow, Limit
from relet.cli import main
from relet.clock import ManualClock
from relet.errors import PayloadError, Refused, SettingsError, UsageError
from relet.operations import bulk_actions
from relet.settings import Settings
from relet.store.db.cipher import Keyring
from relet.web.decryption import DecryptionGuard
from relet.web.site import make_site
from relet.web.visitor import Role, Visitor
from tests.support.receiver import Receiver, status
from tests.support.units import SECOND
from tests.support.waiting import until

OLD, NEW = "o" * 43, "n" * 43
PLAINTEXT = "Rumpelstiltskin"

both_engines = pytest.mark.parametrize("url", ["stdlib", "postgres"], indirect=True)
one_engine = pytest.mark.parametrize("url", ["file"], indirect=True)


def make_app(url: str, keys: str) -> App:
    app = App(settings=Settings.load({"url": url, "keys": keys, "poll": "50ms", "webhook_allow": "127.0.0.1/32"}))

    @app.task(name="greet", searchable=["name"])
    def greet(ctx: Context, name: str, effects: bool = False) -> str:
        ctx.log(f"for {name}", who=name)
        ctx.progress(50, name)
        ctx.cost(1, who=name)
        if effects:
            with ctx.transaction():
                greet.enqueue(name)
        return f"hello {name}"

    @app.task(name="fail", retry=1, breaker=Breaker(failures=2))
    def fail(name: str) -> None:
        raise ValueError(f"no {name} " + "x" * 500)

    return app


@pytest.fixture
def app(url: str) -> Iterator[App]:
    with make_app(url, OLD) as found:
        yield found


def connect(url: str) -> Any:
    return closing(sqlite3.connect(url.partition(":///")[2]) if url.startswith("sqlite") else psycopg.connect(url))


def dump(url: str) -> list[str]:
    """Return every row of every table as text."""
    with connect(url) as db:
        if url.startswith("sqlite"):
            return list(db.iterdump())
        tables = db.execute("select tablename from pg_tables where schemaname = 'relet'").fetchall()
        return [f"{name} {row}" for (name,) in tables for row in db.execute(f"select * from relet.{name}")]


def client(app: App, role: str) -> TestClient:
    headers = {"Authorization": f"Bearer {app.tokens.add(role, role=role).token}"}
    return TestClient(make_site(app).asgi, base_url="http://localhost", headers=headers)


def use_everything(app: App) -> None:
    greet, fail = app.tasks["greet"], app.tasks["fail"]
    with Receiver(status(200, text=PLAINTEXT)) as receiver, client(app, "admin") as web:
        app.webhooks.add(receiver.url, ["job.dead", "breaker.opened"], name="ops")
        jobs = app.enqueue_many([greet.call(PLAINTEXT, True), greet.options(order="a").call(PLAINTEXT)])
        with connect(app.url) as db:
            db.execute("begin" if app.url.startswith("sqlite") else "select 1")
            jobs.append(greet.options(tx=db).enqueue(PLAINTEXT))
            db.commit()
        greet.options(delay="1h").enqueue(PLAINTEXT).cancel(PLAINTEXT)
        body = {"task": "fail", "args": {"name": PLAINTEXT}}
        assert web.post("/api/v1/jobs", json=body, headers={"Idempotency-Key": "1"}).status_code == 201
        app.schedules.upsert("daily", fail.call(PLAINTEXT), every="1d").trigger()
        with app.worker():
            assert [job.result("60s") for job in jobs] == [f"hello {PLAINTEXT}"] * 3
            until(lambda: len(receiver.received) >= 3, 60)
        assert all(PLAINTEXT.encode() in message.body for message in receiver.received)
    first, _ = app.dead.list(error=PLAINTEXT)
    (cause,) = app.dead.causes()
    app.dead.mute(cause.key)
    app.dead.retry(first.id, patch={"name": f"{PLAINTEXT} again"})


@pytest.mark.slow
@both_engines
def test_database_contains_no_plaintext_before_or_after_key_rotation(app: App, tmp_path: Path):
    """After the rotation, no value uses the old key."""
    use_everything(app)
    assert [row for row in dump(app.url) if PLAINTEXT in row or OLD in row] == []
    (old,) = app.keys.list()
    with make_app(app.url, f"{NEW},{OLD}") as both:
        report = both.keys.rotate()
    assert (report.rewritten, report.left) == (old.values, 0)
    assert [row for row in dump(app.url) if PLAINTEXT in row or f"relet1.{old.id}" in row] == []
    with make_app(app.url, NEW) as only:
        assert all(PLAINTEXT in job.args["name"] for job in only.jobs.list(task="greet"))
        assert PLAINTEXT in repr(only.schedules["daily"].status())
        assert PLAINTEXT in repr(only.schedules.list(search="daily"))
    app.close()
    assert not [file for file in tmp_path.glob("jobs.db*") if PLAINTEXT.encode() in file.read_bytes()]


@pytest.mark.slow
@one_engine
def test_operators_see_decrypted_values_but_viewers_see_placeholders(app: App):
    """Each read by an operator is audited."""
    job = app.tasks["fail"].enqueue(PLAINTEXT)
    with app.worker():
        until(app.dead.list, 60)
    pages = [f"/admin/workers/{page}" for page in (f"jobs/{job.id}", f"jobs/{job.id}/args", "dead", "dead/export")]
    viewer = {"Authorization": f"Bearer {app.tokens.add('viewer').token}"}
    with client(app, "operator") as web:
        for path in (f"/api/v1/jobs/{job.id}", "/api/v1/jobs", "/api/v1/dead", *pages) * 2:
            assert PLAINTEXT in web.get(path).text, path
            hidden = web.get(path, headers=viewer).text
            assert (PLAINTEXT in hidden, "[encrypted" in hidden, "relet1." in hidden) == (False, True, False), path
    entries = app.audit(act="values.decrypt")
    assert {entry.who for entry in entries} == {"operator"}
    assert {str(job.id), "jobs.list", "dead"} <= {entry.subject for entry in entries}
    assert len(entries) == 2 * (3 + len(pages))


@one_engine
def test_auto_refresh_of_decrypted_data_is_audited_once_per_minute(url: str):
    clock, settings = ManualClock(), Settings.load({"url": url, "keys": OLD})
    with App(settings=settings, clock=clock) as app, closing(app.open().open_store()) as store:
        job, decrypting = app.enqueue_by_name("greet", {"name": PLAINTEXT}), DecryptionGuard(app)
        for seconds in (0, 0, 0, 60, 0):
            clock.advance(seconds * SECOND)
            with decrypting.for_visitor(store, Visitor("ann", Role.OPERATOR, "browser"), "page", refresh=True):
                store.insights.job(job.id.bytes)
        assert len(app.audit(act="values.decrypt")) == 2


@pytest.mark.slow
@both_engines
def test_unique_key_can_use_the_hash_of_an_argument_to_keep_it_secret(url: str, tmp_path: Path):
    """The hash stays the same when the encryption key is rotated."""
    ran: list[int] = []

    def mailer(**settings: str) -> App:
        app, per = App(settings=Settings.load({"url": url, **settings})), "{to:hash}"
        limit = Limit("box", concurrency=1, per=per)

        @app.task(name="mail", order=f"to:{per}", unique=f"{per}:{{n}}", fair_by=per, limits=[limit])
        def mail(to: str, n: int) -> None:
            ran.append(n)

        return app

    with mailer(keys=OLD) as app, pytest.raises(UsageError, match="RELET_HASH_KEY"):
        app.tasks["mail"].enqueue(PLAINTEXT, 0)
    with mailer(keys=OLD, hash_key="h" * 43) as app:
        first = app.tasks["mail"].enqueue(PLAINTEXT, 1)
        app.schedules.upsert("daily", app.tasks["mail"].options(unique=False).call(PLAINTEXT, 9), every="1d")
    with mailer(keys=f"{NEW},{OLD}", hash_key="h" * 43 + "=") as app:
        app.keys.rotate()
        assert app.tasks["mail"].enqueue(PLAINTEXT, 1).id == first.id
        app.enqueue_by_name("mail", {"to": PLAINTEXT, "n": 2})
        other = app.enqueue_by_name("elsewhere", {"to": PLAINTEXT}, order="to:{to:hash}")
        assert [job.id for job in app.lines[f"to:{app.keys.hash(PLAINTEXT)}"].waiting()][-1] == other.id
        assert [row for row in dump(url) if app.keys.hash(PLAINTEXT) in row]
        assert [row for row in dump(url) if PLAINTEXT in row or "h" * 43 in row] == []
        with app.worker():
            until(lambda: ran == [1, 2], 60)
    assert not [file for file in tmp_path.glob("jobs.db*") if PLAINTEXT.encode() in file.read_bytes()]


@one_engine
def test_viewer_role_can_search_by_an_encrypted_argument_only_if_it_is_declared_searchable(app: App):
    job, _ = app.tasks["greet"].enqueue(PLAINTEXT), app.tasks["fail"].enqueue(PLAINTEXT)
    with client(app, "viewer") as web:
        found = web.get("/api/v1/jobs/search", params={"args": f"name={PLAINTEXT}"})
    assert [one["id"] for one in found.json()["jobs"]] == [str(job.id)]
    assert PLAINTEXT not in found.text


@one_engine
def test_app_without_the_encryption_key_raises_instead_of_returning_ciphertext_as_a_result(app: App):
    job = app.tasks["greet"].enqueue(PLAINTEXT)
    # Use cron, because an interval schedule would fire immediately.
    app.schedules.upsert("rare", app.tasks["greet"].call(PLAINTEXT), cron="0 0 29 2 *")
    with App(app.url) as keyless, app.worker():
        keyless.schedules["rare"].trigger()
        until(lambda: [one.result for one in app.jobs.list()] == [f"hello {PLAINTEXT}"] * 2, 60)
        assert all(one.encrypted_with for one in app.jobs.list())
        for read in (keyless.job(job.id).result, lambda: keyless.jobs.again(job.id)):
            with pytest.raises(PayloadError, match="is not among RELET_KEYS"):
                read()
        with make_app(app.url, f"{NEW},{OLD}") as early, pytest.raises(Refused, match="unknown to live workers"):
            early.keys.rotate()


def fetch() -> list[str]:
    return [NEW, OLD]


@one_engine
def test_key_rotation_command_reports_values_whose_encryption_key_is_missing(
    app: App, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    app.tasks["greet"].enqueue(PLAINTEXT)
    monkeypatch.setenv("RELET_KEYS", NEW)
    assert main(["keys", "rotate", "--url", app.url]) == 6
    assert "1 value  missing here" in capsys.readouterr().out
    monkeypatch.setenv("RELET_KEYS", f"{__name__}:fetch")
    assert main(["keys", "rotate", "--url", app.url]) == 0
    capsys.readouterr()
    assert main(["keys", "new"]) == 0
    make_app(app.url, capsys.readouterr().out).open().close()


@pytest.mark.parametrize(
    "keys", [OLD[:-3], f"{OLD},plain", f"first:{OLD}", "builtins:list", "builtins:int", "no.such:one"]
)
def test_invalid_keys_are_rejected_without_appearing_in_error(keys: str):
    with pytest.raises(SettingsError) as raised:
        make_app("sqlite:///:memory:", keys).open()
    assert OLD[:20] not in str(raised.value)


@pytest.mark.slow
@both_engines
def test_bulk_actions_do_not_leak_encrypted_arguments(app: App, url: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 0)
    app.tasks["greet"].enqueue(PLAINTEXT)
    with client(app, "operator") as web:  # A bulk action's background steps decrypt with this request's rights.
        web.post("/api/v1/customers/hold", json={"value": PLAINTEXT, "field": "args.name"})
        action = web.post("/api/v1/bulk", json={"verb": "cancel", "text": PLAINTEXT, "note": PLAINTEXT}).json()["id"]
        until(lambda: app.bulk.get(action).state == "done")
        web.post(f"/api/v1/bulk/{action}/undo")
        until(lambda: app.bulk.get(action).state == "undone")
    assert [(job.state, job.args["name"]) for job in app.jobs.list()] == [
        ("ready", PLAINTEXT),
        ("cancelled", PLAINTEXT),
    ]
    with client(app, "viewer") as web:
        for path in (
            "",
            "/jobs",
            "/customers",
            "/bulk",
            f"/bulk/{action}",
            "/export/jobs.csv",
            "/export/customers.csv",
        ):
            page = web.get(f"/admin/workers{path}?field=name")
            assert (page.status_code, PLAINTEXT in page.text) == (200, False), path
        assert [
            len(web.get("/api/v1/jobs", params=query).json()["jobs"])
            for query in ({"args": f"name={PLAINTEXT}"}, {"text": PLAINTEXT})
        ] == [2, 0]
    assert [row for row in dump(url) if PLAINTEXT in row] == []


@one_engine
def test_remote_worker_connecting_does_not_reveal_encrypted_arguments_to_viewers(app: App):
    @app.task(name="draw", executor="remote")
    def draw(name: str) -> None: ...

    job, viewer = draw.enqueue(PLAINTEXT), {"Authorization": f"Bearer {app.tokens.add('viewer').token}"}
    with client(app, "admin") as web:
        assert web.post("/api/v1/turns", json={"worker": "node", "tasks": ["draw"]}).status_code == 201
        shown = web.get(f"/api/v1/jobs/{job.id}", headers=viewer).text
    assert (PLAINTEXT in shown, "[encrypted" in shown) == (False, True)


@pytest.mark.slow
@both_engines
def test_task_with_searchable_encrypted_arguments_can_run_as_a_flow_step(app: App):
    @app.task(name="welcome", retry=1)
    def welcome(flow: Flow, name: str) -> str:
        return flow.step(app.tasks["greet"].call(name))

    with app.worker():
        assert welcome.enqueue(PLAINTEXT).result("60s") == f"hello {PLAINTEXT}"
    assert [row for row in dump(app.url) if PLAINTEXT in row] == []


@both_engines
def test_decrypted_response_cached_for_an_operator_is_not_served_to_a_viewer(app: App, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("relet.web.request_pool.MIN_TTL_US", 100 * SECOND)
    app.enqueue_many([app.tasks["fail"].call(PLAINTEXT) for _ in range(2)])
    with app.worker():
        until(lambda: any(breaker.state == "open" for breaker in app.breakers.list()), 60)
    viewer = {"Authorization": f"Bearer {app.tokens.add('viewer').token}"}
    with client(app, "operator") as web:
        assert PLAINTEXT in web.get("/api/v1/doctor").text
        hidden = web.get("/api/v1/doctor", headers=viewer)
    assert (hidden.status_code, PLAINTEXT in hidden.text) == (200, False)


def test_error_says_how_to_fix_an_openssl_that_lacks_the_required_cipher(monkeypatch: pytest.MonkeyPatch):
    def unsupported(key: bytes) -> None:
        raise UnsupportedAlgorithm("AES-GCM-SIV is not supported by this version of OpenSSL")

    monkeypatch.setattr("cryptography.hazmat.primitives.ciphers.aead.AESGCMSIV", unsupported)
    with pytest.raises(SettingsError, match=r"lacks the cipher AES-GCM-SIV.*--only-binary"):
        Keyring(["A" * 43])
