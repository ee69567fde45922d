"""What is particular to Django: commit hooks, async code, and a project that is set up as the guide shows."""

from contextlib import closing
from functools import partial

import pytest
from asgiref.sync import async_to_sync
from django.db import connection, transaction

from relet import Context, current
from relet.errors import ResultTimeout, UsageError
from tests.atomic.orms import DjangoShop, django_settings
from tests.atomic.test_sqlalchemy import GUIDE
from tests.contrib.programs import Folder
from tests.contrib.test_django_project import TASKS, Project
from tests.support.waiting import WAIT_SECONDS


@pytest.fixture
def orm():
    return DjangoShop


@pytest.fixture
def site(app, tmp_path):
    with closing(DjangoShop(app, f"sqlite:///{tmp_path}/shop.db")) as shop:
        yield shop


def test_failing_commit_hook_leaves_the_job_succeeded_and_an_enqueue_there_is_warned_of(site, t, caplog):
    @site.task(retry=1)
    def pay() -> int:
        site.write("payment")
        transaction.on_commit(site.ship.enqueue)
        transaction.on_commit(lambda: 1 / 0)
        return 7

    job = pay.enqueue()
    t.run_until_idle()

    assert (job.result(), site.entries(), len(t.enqueued(site.ship))) == (7, ["payment"], 1)
    assert "on_commit hook has failed" in caplog.text
    assert "a crash after the commit would lose" in caplog.text


def test_task_that_marks_its_transaction_for_rollback_fails(site, t):
    @site.task(retry=1)
    def pay() -> None:
        site.write("payment")
        transaction.set_rollback(True)

    job = pay.enqueue()
    t.run_until_idle()

    assert (job.state, site.entries()) == ("dead", [])


def test_savepoint_rolls_its_job_back(shop):
    def view():
        shop.ship.enqueue(1)
        with transaction.atomic():
            shop.ship.enqueue(2)
            transaction.set_rollback(True)
        async_to_sync(shop.ship.aenqueue)(3)

    shop.request(view)
    shop.request(lambda: async_to_sync(shop.ship.aenqueue)(4), commits=False)
    shop.relay()

    assert [job.args["n"] for job in shop.jobs()] == [1, 3]


def test_enqueue_outside_a_transaction_goes_straight_to_the_store(site):
    assert site.ship.enqueue().state == "ready"
    with pytest.raises(UsageError, match="no open transaction"):
        site.ship.options(tx=connection).enqueue()


def test_task_inside_a_hooks_transaction_is_refused(site):
    pay = site.task()(lambda: site.write("payment"))

    @site.app.around_run
    def in_transaction():
        with transaction.atomic():
            yield

    job = pay.enqueue()
    with site.app.worker(), pytest.raises(Exception, match="started inside another transaction"):
        job.result(WAIT_SECONDS)
    assert site.entries() == []


def test_write_that_escapes_the_jobs_transaction_is_refused(site, t):
    @site.app.task(retry=1)
    def escape(ctx: Context, statement: str) -> None:
        with ctx.transaction():
            site.execute(statement)

    @site.app.task
    def write_afterwards(ctx: Context) -> None:
        with ctx.transaction():
            site.execute("SELECT 1")
        site.execute("INSERT INTO entry VALUES ('outside')")

    refused = escape.enqueue("INSERT INTO entry VALUES ('payment')")
    write_afterwards.enqueue()
    t.run_until_idle()
    assert "writes through Django inside ctx.transaction()" in site.app.dead.get(refused.id).error
    assert site.entries() == ["outside"]
    # Once a process has run a flow, every connection has the wrapper that watches flows.
    assert {wrapper.__module__ for wrapper in connection.execute_wrappers} <= {
        "relet.store.external_tx.flow_body_writes"
    }


MODELS = """
from django.db import models

class Order(models.Model):
    cents = models.IntegerField()
    is_shipped = models.BooleanField(default=False)

class Payment(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
"""
VIEWS = """
from django.core.exceptions import BadRequest
from django.http import JsonResponse

from .models import Order
from .tasks import pay

def order(request):
    made = Order.objects.create(cents=int(request.GET["cents"]))
    job = pay.enqueue(made.pk)
    if made.cents <= 0:
        raise BadRequest
    return JsonResponse({"job": job.id})
"""
TESTS = f"""
from django.db import transaction
from django.test import TestCase
from {TASKS} import task
from {TASKS}.signals import task_finished

from relet.contrib.django import jobs_of_test, policy

from .models import Order, Payment
from .tasks import pay, ship

@task
@policy(atomic=True, isolation="serializable", retry=2)
def refund(order_id, fails):
    Payment.objects.create(order_id=order_id)
    assert not fails
    return ("refunded", order_id)

class Orders(TestCase):
    def test_crash_repeats_nothing(self):
        self.client.get("/order?cents=0")
        self.client.get("/order?cents=5")
        jobs_of_test().crash(pay, at="before_commit")
        jobs_of_test().run_until_idle()
        self.assertEqual((Payment.objects.count(), len(jobs_of_test().enqueued(ship))), (1, 1))

    def test_djangos_task_is_atomic_and_its_signal_is_outside(self):
        jobs_of_test(errors="ignore")
        order = Order.objects.create(cents=1)
        def note(task_result, **_):
            Order.objects.create(cents=2 if task_result.status == "FAILED" else 3)
        task_finished.connect(note)
        result = refund.enqueue(order.pk, False)
        jobs_of_test().crash(refund, at="before_commit")
        refund.enqueue(order.pk, True)
        jobs_of_test().run_until_idle(skip_ahead=True)
        result.refresh()
        self.assertEqual((Payment.objects.count(), result.return_value), (1, ["refunded", order.pk]))
        self.assertEqual(Order.objects.filter(cents=2).count(), 1)
"""


@pytest.mark.slow
def test_guides_project_works_from_its_migration_to_its_tests(database_url, tmp_path):
    project = Project(tmp_path)
    project.python("-m", "django", "startproject", "mysite", ".")
    project.manage("startapp", "billing")
    project.add(
        "mysite/settings.py",
        "import pymysql; pymysql.install_as_MySQLdb()",
        f"DATABASES = {{'default': {django_settings(database_url)}}}",
        "DATABASES['default']['ATOMIC_REQUESTS'] = True",
        "INSTALLED_APPS += ['billing']",
        "TASKS = {'default': {'BACKEND': 'relet.contrib.django.Backend'}}",
        GUIDE["mysite/settings.py"],
    )
    project.add("mysite/urls.py", "from billing.views import order", "urlpatterns += [path('order', order)]")
    files = {"models.py": MODELS, "views.py": VIEWS, "tasks.py": GUIDE["billing/tasks.py"], "tests.py": TESTS}
    for file, text in files.items():
        project.add(f"billing/{file}", text)
    assert "No changes" in project.manage("makemigrations", "relet_atomic", "--check")
    project.manage("makemigrations", "billing")
    project.manage("migrate")

    with project.serving("manage.py", "runserver", "--noreload", "127.0.0.1:PORT") as client:
        assert [client.get(f"/order?cents={cents}").status_code for cents in (5, 0, 6)] == [200, 400, 200]
    project.shell("from relet.contrib.django.atomic.models import *; OutboxRow.objects.update(made_at=1)")
    assert "2 rows stuck in the outbox" in project.manage("relet", "status")
    project.manage("relet", "worker", "--burst")

    shown = "print(sorted(Payment.objects.values_list('order__cents', 'order__is_shipped')))"
    assert project.shell(f"from billing.models import Payment; {shown}") == "[(5, True), (6, True)]"
    assert "Ran 2 tests" in project.manage("test", "--noinput")


def test_failing_commit_hook_does_not_stop_the_others(shop, t, caplog):
    ran = []

    @shop.task()
    def pay() -> None:
        for number in range(2):
            with transaction.atomic():
                transaction.on_commit(partial(divmod, 1, 0))
                transaction.on_commit(partial(ran.append, number))

    job = pay.enqueue()
    t.run_until_idle()

    assert (job.state, ran, caplog.text.count("on_commit hook has failed")) == ("succeeded", [0, 1], 2)


DATA_MIGRATION = """
import os
from django.db import migrations
from relet.contrib.django import app

def backfill(*_):
    app.enqueue_by_name("backfill", {{}})
    app.emit("migrated")
    assert "FAILS" not in os.environ, "on purpose"

class Migration(migrations.Migration):
    dependencies = {dependencies}
    operations = [migrations.RunPython(backfill, atomic=True)]
"""


@pytest.mark.slow
def test_data_migration_enqueues_before_and_after_the_outbox_exists(app, database_url, tmp_path):
    folder = Folder(tmp_path, DJANGO_SETTINGS_MODULE="conf", PYTHONPATH=str(tmp_path), FAILS="1")
    (tmp_path / "conf.py").write_text(
        "import pymysql; pymysql.install_as_MySQLdb()\n"
        f"DATABASES = {{'default': {django_settings(database_url)}}}\n"
        "INSTALLED_APPS = ['billing', 'stock', 'relet.contrib.django', 'relet.contrib.django.atomic']\n"
        f"RELET = {{'url': {app.url!r}}}"
    )
    for name, dependencies in {"billing": [], "stock": [("relet_atomic", "0001_initial")]}.items():
        (migrations := tmp_path / name / "migrations").mkdir(parents=True)
        (migrations / "__init__.py").touch()
        (migrations / "0001_backfill.py").write_text(DATA_MIGRATION.format(dependencies=dependencies))

    assert "AssertionError: on purpose" in folder.python("-m", "django", "migrate", status=1)
    del folder.variables["FAILS"]
    folder.python("-m", "django", "migrate")

    with app.transaction() as db:
        assert db.execute("select name from relet_event").fetchall() == [("migrated",)]
    with closing(DjangoShop(app, database_url, creates_tables=False)) as shop:
        assert (len(shop.jobs("backfill")), shop.count("jobs_outbox")) == (1, 2)


def test_checkpoint_is_refused_until_django_has_committed(site, app, t):
    @app.task(retry=1)
    def load(ctx: Context) -> None:
        with transaction.atomic():
            site.write("row")
            with pytest.raises(UsageError, match=r"Django's database 'default'.*after the commit"):
                ctx.checkpoint("too early")
            transaction.on_commit(partial(ctx.checkpoint, "committed"))

    @site.task(retry=1)
    def pay() -> None:
        current().checkpoint(1)

    loaded, paid = load.enqueue(), pay.enqueue()
    t.run_until_idle()

    assert (loaded.state, [each.value for each in loaded.values]) == ("succeeded", ["committed"])
    assert "cannot be used in an atomic task" in paid.info().error


def test_transaction_of_an_inline_tasks_caller_does_not_prevent_its_checkpoint(site, app, t):
    @app.task(retry=1)
    def load(ctx: Context) -> None:
        ctx.checkpoint(1)

    job = load.enqueue()
    with transaction.atomic():
        t.run_until_idle()

    assert job.state == "succeeded"


def test_wait_for_an_answer_inside_a_transaction_advises_the_commit(site, t):
    job = site.ship.enqueue()
    with transaction.atomic(), pytest.raises(ResultTimeout, match="commit before you wait"):
        job.read("answer", wait=0)
