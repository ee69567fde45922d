"""Test that jobs enqueued by a user's test suite never reach the application's real store, even without the harness."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from relet import App
from relet.store.external_tx.location import StoreLocation
from relet.store.schema import read_schema_state
from tests.support import warm

SHOP = """
from relet import App

app = App("sqlite:///shop.db")

@app.task
def charge(order_id: int) -> int:
    return order_id

def place_order(order_id: int):
    return charge.enqueue(order_id)

@app.mock(lambda: "mock")
def bank() -> str:
    return "real"
"""

PLAIN = """
import sqlite3
from unittest import TestCase
from relet.testing import relet_test
from shop import app, bank, charge, place_order

place_order(0)

def setUpModule():
    place_order(3)

def tearDownModule():
    place_order(4)

class Orders(TestCase):
    @classmethod
    def setUpClass(cls):
        cls.first = place_order(5)
        cls.addClassCleanup(place_order, 6)

    def test_an_order(self):
        assert self.first.id in {job.id for job in app.jobs.list()}
        assert place_order(7).id in {job.id for job in app.jobs.list()}
        assert bank() == "real"

    def test_another_store_for_a_while(self):
        before = app.settings
        app.settings = before.override({"url": "sqlite:///own.db"})
        place_order(1)
        mine = sqlite3.connect("own.db")
        charge.options(tx=mine).enqueue(10)
        mine.rollback()
        mine.close()
        assert [job.args["order_id"] for job in app.jobs.list()] == [1]
        app.settings = before
        place_order(2)

    def test_its_charge(self):
        with relet_test(app) as t:
            place_order(8)
            t.run_until_idle()
            assert t.result(charge, order_id=8).ok
            assert bank() == "mock", "also after a test without the harness"

    def test_a_worker_in_the_test_does_its_jobs(self):
        with app.worker(poll="50ms"):
            assert place_order(9).result("45s") == 9
"""

SETTINGS = """
SECRET_KEY = "x"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "store"]
ROOT_URLCONF = "urls"
USE_TZ = True
"""

URLS = """
from django.contrib.auth.models import Group
from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from store.tasks import ship

def order(request, name, fails):
    with transaction.atomic():
        group = Group.objects.create(name=name)
        ship.enqueue(group.id)
        try:
            with transaction.atomic():
                ship.enqueue(0)
                raise KeyError("no room")
        except KeyError:
            pass
        if fails:
            raise OSError("no route")
    return HttpResponse("made")

urlpatterns = [path("order/<name>/<int:fails>", order)]
"""

TASKS = """
from django.contrib.auth.models import Group
from relet import App
from relet.contrib.django import url

app = App(url())

@app.task
def ship(group_id: int) -> str:
    return Group.objects.get(id=group_id).name
"""

DJANGO = """
from django.contrib.auth.models import Group
from django.db import transaction
from django.test import TestCase, TransactionTestCase
from relet.testing import relet_test

def seen():
    from store.tasks import app
    return sorted(job.args["group_id"] for job in app.jobs.list())

def groups():
    return sorted(Group.objects.values_list("id", flat=True))

class InATransaction(TestCase):
    def test_job_exists_only_if_its_rows_exist(self):
        assert seen() == []
        self.client.get("/order/red/0")
        assert seen() == groups() != []
        with self.assertRaises(OSError):
            self.client.get("/order/green/1")
        assert seen() == groups() and len(groups()) == 1

    test_job_is_rolled_back_after_test = test_job_exists_only_if_its_rows_exist

    def test_commit_callbacks_that_are_called_early_commit_nothing(self):
        with self.captureOnCommitCallbacks(execute=True) as callbacks:
            self.client.get("/order/blue/0")
        assert (seen(), callbacks) == (groups(), [])

    def test_a_harness_sees_the_same(self):
        from store.tasks import app, ship
        with relet_test(app) as t:
            self.client.get("/order/red/0")
            with self.assertRaises(OSError):
                self.client.get("/order/green/1")
            assert t.run_until_idle() == 1
            assert t.result(ship).value == "red"

class Committed(TransactionTestCase):
    def test_job_exists_only_if_its_rows_exist(self):
        before = seen()
        assert before == [], before
        with self.assertRaises(OSError):
            self.client.get("/order/green/1")
        self.client.get("/order/red/0")
        assert seen() == groups() != []

    test_job_is_flushed_with_rows_after_test = test_job_exists_only_if_its_rows_exist
"""


ONE_FILE = """
import sys
import unittest
from relet import App

app = App("sqlite:///shop.db")

@app.task
def charge(order_id: int) -> int:
    return order_id

charge.enqueue(1)

class Orders(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        with App("sqlite:///of-class.db") as own:
            assert own.jobs.list() == []

    @classmethod
    def tearDownClass(cls):
        charge.enqueue(4)

    def test_an_order(self):
        charge.enqueue(2)
        assert [job.args["order_id"] for job in app.jobs.list()] == [2]

    def test_on_a_store_of_its_own(self):
        with App("sqlite:///own.db") as own:
            assert own.jobs.list() == []

assert unittest.main(exit=False).result.wasSuccessful()
charge.enqueue(3)
print([job.args["order_id"] for job in app.jobs.list()])
"""


READS_FIRST = """
import unittest
from shop import app, place_order

class Orders(unittest.TestCase):
    def test_none(self):
        assert app.jobs.list() == []

assert unittest.main(exit=False).result.wasSuccessful()
place_order(3)
"""

ON_A_SERVER = """
from unittest import TestCase
from shop import app, place_order

place_order(1)

class Orders(TestCase):
    def test_an_order(self):
        place_order(2)
        with app.transaction():
            place_order(3)
        assert app.jobs.cancel(all=True, reason="tidy") == 3
"""


def run(folder: Path, *command: str) -> str:
    """Run Python with these arguments in `folder`, assert that it succeeds, and return its output."""
    done = warm.run([sys.executable, *command], cwd=folder, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["unittest", "pytest"])
def test_jobs_enqueued_by_a_users_test_suite_do_not_reach_the_real_database(tmp_path: Path, runner: str) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "test_shop.py").write_text(PLAIN)
    output = run(tmp_path, "-m", runner, "test_shop.py", *(["-o", "log_cli=true"] if runner == "pytest" else []))
    assert output.count("with relet_test(app) as t") == 1, "the warning appears once and shows the fix"
    assert "shop.db" in output
    assert "Traceback" not in output
    assert {file.name for file in tmp_path.glob("*.db")} == {"own.db"}


@pytest.mark.slow
def test_script_that_runs_its_own_tests_uses_the_real_database_before_and_after_them(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(ONE_FILE)
    assert "[3, 1]" in run(tmp_path, "shop.py")
    assert {file.name for file in tmp_path.glob("*.db")} == {"of-class.db", "own.db", "shop.db"}


@pytest.mark.slow
def test_script_enqueues_into_the_real_database_after_running_its_tests(tmp_path: Path, shared_url: str) -> None:
    (tmp_path / "shop.py").write_text(SHOP.replace("sqlite:///shop.db", shared_url))
    (tmp_path / "program.py").write_text(READS_FIRST)
    run(tmp_path, "program.py")
    with App(shared_url) as app:
        assert [job.args for job in app.jobs.list()] == [{"order_id": 3}]


@pytest.mark.slow
def test_application_tests_cannot_change_jobs_in_the_real_postgres_database(
    tmp_path: Path, migrated_pg_url: str
) -> None:
    (tmp_path / "shop.py").write_text(SHOP.replace("sqlite:///shop.db", migrated_pg_url))
    (tmp_path / "test_shop.py").write_text(ON_A_SERVER)
    with App(migrated_pg_url) as app:
        real = app.enqueue_by_name("shop.charge", {"order_id": 7})
        run(tmp_path, "-m", "unittest", "test_shop.py")
        assert [(job.id, job.state) for job in app.jobs.list()] == [(real.id, "ready")]


ELSEWHERE = """
import os
from relet import App

os.environ["RELET_URL"] = "{named}"  # as load_dotenv() does
by_variable = App()
relative = App("sqlite:///relative.db")
assert by_variable.settings and relative.settings
del os.environ["RELET_URL"]
by_file = App()

def test_in_another_folder(monkeypatch):
    monkeypatch.chdir("data")
    for app in (by_variable, relative, by_file):
        app.enqueue_by_name("charge", {{}})
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "env_file",
    ["", "DATABASE='{}'\nRELET_URL=${{DATABASE}}\n", "no variable\nRELET_URL={}\n"],
    ids=["shell", "filled in", "untidy"],
)
def test_app_under_pytest_avoids_the_real_database_after_a_directory_or_environment_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, env_file: str
) -> None:
    url = f"sqlite:///{tmp_path}/named.db"
    if not env_file:
        monkeypatch.setenv("RELET_URL", url)
    else:
        (tmp_path / ".env").write_text(env_file.format(url))
    (tmp_path / "data").mkdir()
    (tmp_path / "relet.toml").write_text('url = "sqlite:///filed.db"')
    (tmp_path / "shop.py").write_text(ELSEWHERE.format(named=url))
    run(tmp_path, "-m", "pytest", "shop.py")
    assert list(tmp_path.rglob("*.db")) == []


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_jobs_enqueued_in_django_tests_commit_and_roll_back_with_model_changes(
    tmp_path: Path, request: pytest.FixtureRequest, engine: str
) -> None:
    settings, server = SETTINGS, request.getfixturevalue("pg_url") if engine == "postgres" else ""
    if server:
        said = conninfo_to_dict(server)
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": said.pop("dbname"), "OPTIONS": said}
        settings += f"DATABASES['default'] = {database}"
    (tmp_path / "store").mkdir()
    for name, text in {
        "settings.py": settings,
        "urls.py": URLS,
        "store/__init__.py": "",
        "store/tasks.py": TASKS,
        "store/tests.py": DJANGO,
    }.items():
        (tmp_path / name).write_text(text)
    run(tmp_path, "-m", "django", "test", "--settings", "settings", "--pythonpath", ".")
    assert read_schema_state(server).version == 0 if server else not (tmp_path / "shop.db").exists()


@pytest.mark.parametrize(
    ("name", "test", "matches"),
    [
        ("shop", None, True),
        ("test_shop", None, True),
        ("test_shop_2", None, True),
        ("scratch_gw1", "scratch", True),
        ("test_blog", None, False),
        ("blog", None, False),
    ],
)
def test_django_test_database_is_recognized_as_a_stand_in_for_the_real_one(
    name: str, test: str | None, matches: bool
) -> None:
    location = StoreLocation("postgresql://ann@db.example/shop")
    settings = {"NAME": name, "HOST": "db.example", "PORT": "", "TEST": {"NAME": test}}
    assert location.is_django_or_test_database("postgresql", settings) is matches
    assert not location.is_django_or_test_database("postgresql", {**settings, "HOST": "other.example"})
    assert not location.is_django_or_test_database("sqlite", settings)


@pytest.mark.slow
def test_app_uses_the_database_url_that_a_test_sets_explicitly(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with App(f"sqlite:///{tmp_path}/given.db") as app:
        assert app.jobs.list() == []
    monkeypatch.setenv("RELET_URL", f"sqlite:///{tmp_path}/named.db")
    with App() as app:
        assert app.jobs.list() == []
    monkeypatch.delenv("RELET_URL")
    monkeypatch.chdir(tmp_path)
    app = App()
    app.settings = app.settings.override({"url": f"sqlite:///{tmp_path}/set.db"})
    with app:
        assert app.jobs.list() == []
    assert {file.name for file in tmp_path.glob("*.db")} == {"given.db", "named.db", "set.db"}


MONKEYPATCHED = """
from pathlib import Path
import pytest
from shop import app, place_order

def patch(monkeypatch, **settings):
    monkeypatch.setattr(app, "settings", app.settings.override(settings))

def test_own_store(monkeypatch):
    patch(monkeypatch, url="sqlite:///own.db")
    place_order(1)
    assert Path("own.db").exists()

def test_other_setting(monkeypatch):
    patch(monkeypatch, lease="45s")
    place_order(2)

def test_no_store():
    place_order(3)

@pytest.fixture(scope="class")
def class_store():
    with pytest.MonkeyPatch.context() as monkeypatch:
        patch(monkeypatch, url="sqlite:///class.db")
        yield

@pytest.mark.usefixtures("class_store")
class TestNested:
    def test_own_store(self, monkeypatch):
        patch(monkeypatch, url="sqlite:///own.db")
        place_order(4)

    def test_class_store_is_restored(self):
        place_order(5)
        assert Path("class.db").exists()
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "app", ['App("sqlite:///shop.db")', 'App(settings=Settings.load(code={"url": "sqlite:///shop.db"}))']
)
@pytest.mark.parametrize(
    ("tests", "stores"),
    [
        (["test_own_store", "test_no_store"], {"own.db"}),
        (["test_no_store", "test_own_store"], {"own.db"}),
        (["test_other_setting"], set()),
        (["TestNested", "test_no_store"], {"own.db", "class.db"}),
    ],
)
def test_monkeypatch_chooses_a_store_for_its_test_in_any_order(
    tmp_path: Path, app: str, tests: list[str], stores: set[str]
) -> None:
    shop = SHOP.replace('App("sqlite:///shop.db")', app)
    (tmp_path / "shop.py").write_text(f"from relet.settings import Settings\n{shop}")
    (tmp_path / "test_shop.py").write_text(MONKEYPATCHED)
    run(tmp_path, "-m", "pytest", *(f"test_shop.py::{test}" for test in tests))
    assert {file.name for file in tmp_path.glob("*.db")} == stores


NOT_A_TEST_RUN = """
import io, threading, unittest
from relet import App

app = App("sqlite:///shop.db")

class SelfCheck(unittest.TestCase):
    def runTest(self):
        app.enqueue_by_name("invoice", {}, queue="later")

@app.task(executor="process")
def check() -> None:
    assert unittest.TextTestRunner(io.StringIO()).run(SelfCheck()).wasSuccessful()

def main():
    unittest.TestCase().assertRaises(ZeroDivisionError, lambda: [SelfCheck().runTest(), 1 / 0])

    thread = threading.Thread(target=check)
    thread.start()
    thread.join()

    with app.worker(queues={"default": 1}):
        check()
        check.enqueue().result("45s")
    check()  # Without a worker, this is an ordinary test run.

    import django.test
    from django.conf import settings
    from django.core.mail import send_mail
    settings.configure(EMAIL_BACKEND="django.core.mail.backends.locmem.EmailBackend")
    send_mail("Welcome", "Hello", "shop@example.com", ["ann@example.com"])
    SelfCheck().runTest()
"""


@pytest.mark.slow
def test_jobs_are_stored_beside_self_checks_and_locmem_mail(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(NOT_A_TEST_RUN)
    (tmp_path / "program.py").write_text("import shop\nif __name__ == '__main__': shop.main()")
    run(tmp_path, "program.py")
    with App(f"sqlite:///{tmp_path}/shop.db") as app:
        assert len(app.jobs.list(task="invoice")) == 5


def test_system_user_called_relet_is_not_taken_for_relet_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOGNAME", "relet")
    assert App("sqlite:///:memory:")._audit_user("").startswith("relet@")
