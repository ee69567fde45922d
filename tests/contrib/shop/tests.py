"""Tests of the generated Django project, run by `manage.py test` and by pytest-django."""

import json
import re
from contextlib import suppress
from datetime import timedelta
from io import StringIO
from unittest.mock import patch
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from django.contrib.auth.models import Permission, User
from django.core.management import CommandError, call_command
from django.db import transaction
from django.test import Client, SimpleTestCase, TestCase, TransactionTestCase
from django.utils import timezone
from shop import tasks
from shop.models import Order

from relet.contrib.django import app, jobs_of_test, policy
from relet.contrib.django.apps import check_store
from relet.contrib.django.framework import exceptions, signals
from relet.errors import DefinitionError, JobCancelled


def ended(result):
    jobs_of_test().run_until_idle(skip_ahead=True)
    result.refresh()
    return result


class Backend(TestCase):
    def setUp(self):
        jobs_of_test(errors="ignore")

    def test_task_can_read_the_database_rows_that_the_django_test_created(self):
        result = tasks.charge.enqueue(Order.objects.create().pk)
        assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)
        assert ended(result).return_value == 1
        assert result.enqueued_at <= result.started_at <= result.finished_at <= timezone.now()
        assert ended(tasks.count.enqueue()).return_value == 1
        assert Order.objects.get().state == "paid"

    def test_task_result_has_the_arguments_and_options_that_the_task_was_enqueued_with(self):
        for args, kwargs in (([1, "x"], {}), ([1], {"state": "x"}), ([], {"order_id": 1})):
            made = tasks.charge.using(priority=-7, queue_name="other").enqueue(*args, **kwargs)
            read = tasks.charge.get_result(made.id)
            assert (read.args, read.kwargs, read.task) == (args, kwargs, made.task)

    def test_wait_for_newer_code_is_not_counted_as_an_attempt(self):
        name = tasks.count.module_path
        with patch.dict(app.tasks):
            del app.tasks[name]  # Without the task's code, the unknown argument is not refused.
            job = app.enqueue_by_name(name, {"dry_run": True})
        jobs_of_test().play("10s")
        assert job.info().releases > 0
        result = tasks.count.get_result(str(job.id))
        assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)

    def test_arguments_and_results_follow_django_json_rules(self):
        result = ended(tasks.echo.enqueue((1, b"a"), args={1: None}))
        assert result.return_value == [[[1, "a"]], {"args": {"1": None}}]
        for args in ((Order(),), (timezone.now(),), ()):
            with pytest.raises(TypeError):
                tasks.charge.enqueue(*args)
        jobs_of_test().refute_enqueued(tasks.charge)
        assert ended(tasks.unstorable.enqueue()).errors[0].exception_class is TypeError

    def test_django_task_has_the_same_default_priority_as_a_native_relet_task(self):
        assert app.job(tasks.echo.enqueue().id).info().priority == tasks.ship.enqueue(1).info().priority

    def test_run_after_delays_the_task_whether_django_time_zone_support_is_on_or_off(self):
        tasks.echo.using(run_after=timezone.now() + timedelta(hours=1)).enqueue()
        with self.settings(USE_TZ=False, TIME_ZONE="Asia/Tokyo"):
            result = tasks.echo.using(run_after=timezone.now() + timedelta(hours=1)).enqueue()
            assert result.enqueued_at <= timezone.now()
        assert [jobs_of_test().play("59m"), jobs_of_test().play("1m")] == [0, 2]

    def test_naive_times_use_the_project_time_zone(self):
        """A time zone that the current request has activated makes no difference."""
        with self.settings(USE_TZ=False, TIME_ZONE="Asia/Tokyo"), timezone.override("America/Lima"):
            due = timezone.now() + timedelta(hours=1)
            job_id = tasks.echo.using(run_after=due).enqueue().id
            assert tasks.echo.get_result(job_id).task.run_after == due
        assert app.job(job_id).info().run_at == due.replace(tzinfo=ZoneInfo("Asia/Tokyo"))

    def test_django_task_result_reports_the_run_after_time_that_the_task_was_enqueued_with(self):
        for use_tz in (True, False):
            with self.settings(USE_TZ=use_tz, TIME_ZONE="Asia/Tokyo"):
                due = timezone.now() + timedelta(hours=1)
                job_id = tasks.echo.using(run_after=due).enqueue().id
                assert tasks.echo.get_result(job_id).task.run_after == due
                jobs_of_test().run_until_idle(skip_ahead=True)
                result = tasks.echo.get_result(job_id)
                assert (result.status, result.task.run_after) == ("SUCCESSFUL", due)
        assert tasks.echo.get_result(tasks.echo.enqueue().id).task.run_after is None

    def test_failed_django_task_is_not_retried_by_default(self):
        result = ended(tasks.fail.enqueue(404))
        assert (result.status, result.attempts) == ("FAILED", 1)
        assert result.errors[0].exception_class_path == "shop.models.Order.DoesNotExist"
        assert "Order.objects.get" in result.errors[0].traceback

    def test_policy_decorator_adds_retries_and_deduplication_to_a_django_task(self):
        result = tasks.flaky.enqueue("a")
        assert tasks.flaky.enqueue(key="a").id == result.id
        assert ended(result).return_value == ["builtins.OSError"] * 2
        assert result.attempts == 3

    def test_django_sends_task_started_for_every_attempt_and_task_finished_only_once(self):
        seen = []

        def hear(task_result, **_):
            seen.append((task_result.status, Order.objects.count()))
            assert task_result.status == "READY"

        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(hear)
            self.addCleanup(signal.disconnect, hear)
        for task, args, runs, end in (
            (tasks.flaky, ["a"], 3, "SUCCESSFUL"),
            (tasks.count, [], 1, "SUCCESSFUL"),
            (tasks.fail, [404], 1, "FAILED"),
        ):
            seen.clear()
            assert ended(task.enqueue(*args)).status == end
            assert seen == [(status, 0) for status in ("READY", *["RUNNING"] * runs, end)]

    def test_cancelled_job_has_the_django_status_failed(self):
        result = tasks.echo.enqueue()
        app.jobs.prioritize(result.id, 5000)
        app.cancel(result.id)
        assert (ended(result).status, result.errors[0].exception_class) == ("FAILED", JobCancelled)

    def test_worker_crash_is_not_listed_among_the_errors_of_a_task(self):
        result = tasks.echo.enqueue()
        jobs_of_test().crash(tasks.echo, "claim")
        assert (ended(result).status, result.errors) == ("SUCCESSFUL", [])

    def test_get_result_raises_for_an_invalid_id_or_the_id_of_a_non_django_job(self):
        for wrong in ("", "7", uuid4(), tasks.ship.enqueue(1).id):
            with pytest.raises(exceptions.TaskResultDoesNotExist):
                tasks.echo.get_result(wrong)

    async def test_async_code_can_enqueue_and_read_result(self):
        result = await tasks.echo.aenqueue(1)
        assert (await tasks.echo.aget_result(result.id)).args == [1]

    def test_django_task_can_also_be_run_and_enqueued_through_the_relet_api(self):
        echo = app.task_of(tasks.echo)
        assert echo.run_now(1).result == [[1], {}]
        job = echo.options(delay="1h").enqueue(2)
        assert ended(tasks.echo.get_result(job.id)).return_value == [[2], {}]

    def test_incorrect_use_of_the_policy_decorator_raises_a_definition_error(self):
        with pytest.raises(DefinitionError, match="below @task"):
            policy(retry=2)(tasks.echo)
        with pytest.raises(DefinitionError, match="queue_name"):
            policy(queue="a")


class Transactions(TestCase):
    @classmethod
    def setUpTestData(cls):
        tasks.echo.enqueue()

    def test_enqueued_jobs_are_committed_or_rolled_back_with_the_django_transaction(self):
        with suppress(RuntimeError), transaction.atomic():
            tasks.charge.enqueue(0)
            raise RuntimeError
        with suppress(RuntimeError):
            self.client.get("/order?fail")
        self.client.get("/order")
        jobs_of_test().assert_enqueued(tasks.charge, order_id=Order.objects.get().pk)
        assert [job.task for job in app.jobs.list()] == ["shop.tasks.charge", "shop.tasks.echo"]

    test_jobs_of_previous_test_are_rolled_back = (
        test_enqueued_jobs_are_committed_or_rolled_back_with_the_django_transaction
    )


def assert_clean_then_leave_state(_self=None):
    assert app.jobs.list() == []
    tasks.echo.enqueue()
    tasks.echo.using(run_after=timezone.now() + timedelta(hours=1)).enqueue()
    assert jobs_of_test().run_until_idle() == 1
    jobs_of_test().advance("2h")
    app.queues["default"].pause()


class WithoutDatabase(SimpleTestCase):
    test_starts_clean = test_starts_clean_again = assert_clean_then_leave_state


class WithCommits(TransactionTestCase):
    test_starts_clean = test_starts_clean_again = assert_clean_then_leave_state


test_pytest_function_starts_clean = test_pytest_function_starts_clean_again = assert_clean_then_leave_state


class Commands(TestCase):
    def test_relet_management_command_lists_the_jobs_enqueued_by_the_current_test(self):
        result, out = tasks.echo.enqueue(), StringIO()
        call_command("relet", "jobs", "ls", "--json", stdout=out, stderr=StringIO())
        assert result.id in out.getvalue()
        with pytest.raises(CommandError, match="exit status 3"):
            call_command("relet", "jobs", "show", str(uuid4()), stderr=StringIO())

    def test_makemigrations_and_dumpdata_ignore_relet_model(self):
        call_command("makemigrations", "--check", stdout=StringIO())
        call_command("dumpdata", "--all", "relet", stdout=(out := StringIO()))
        assert json.loads(out.getvalue()) == []

    def test_system_checks_report_invalid_settings(self):
        for setting, message in (
            ({"databse": "default"}, "Did you mean 'database'"),
            ({"database": "jobs"}, "DATABASES has only default"),
            ({"database": "default", "URL": "sqlite:///x.db"}, "both"),
            ({"slots": "many"}, "settings.RELET"),
            ({"url": "redis://localhost"}, "redis"),
            ("sqlite:///x.db", "not a dictionary"),
        ):
            with self.settings(RELET=setting):
                assert message in check_store()[0].msg
        with self.modify_settings(INSTALLED_APPS={"remove": "relet.contrib.django"}):
            assert tasks.echo.get_backend().check()[0].id == "relet.E002"


class Dashboard(TestCase):
    def browser(self, *permissions, **fields):
        user = User.objects.create(username=uuid4().hex, is_staff=True, **fields)
        user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
        client = Client(enforce_csrf_checks=True)
        client.force_login(user)
        return client

    def test_dashboard_requires_login_and_permission(self):
        assert self.client.get("/jobs/").url == "/admin/login/?next=/jobs/"
        for path in ("api/v1/jobs", "metrics"):
            assert self.client.get(f"/jobs/{path}").status_code == 401
        assert self.browser().get("/jobs/").status_code == 403

    def test_django_permissions_decide_whether_a_user_is_a_dashboard_viewer_operator_or_admin(self):
        job = tasks.echo.enqueue().id
        viewer, operator, admin = self.browser("view_jobs"), self.browser("steer_jobs"), self.browser(is_superuser=True)
        assert viewer.get("/jobs/", follow=True).status_code == 200
        csrf = re.search(r'name="csrf" value="(\w+)"', operator.get(f"/jobs/admin/workers/jobs/{job}").text)[1]

        def cancel(client, token):
            return client.post(
                f"/jobs/api/v1/jobs/{job}/cancel", {}, "application/json", headers={"x-relet-csrf": token}
            )

        self.assertContains(cancel(viewer, csrf), "operator", status_code=403)
        assert [cancel(operator, token).status_code for token in ("", csrf)] == [403, 200]
        assert [one.get("/jobs/api/v1/tokens").status_code for one in (operator, admin)] == [403, 200]

    def test_django_admin_links_to_the_dashboard_only_for_permitted_users(self):
        assert "/admin/relet/dashboard/" not in self.browser().get("/admin/").text
        viewer = self.browser("view_jobs")
        assert "/admin/relet/dashboard/" in viewer.get("/admin/").text
        assert viewer.get("/admin/relet/dashboard/").url == "/jobs/"
