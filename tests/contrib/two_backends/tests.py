"""The tests of this Django project. `test_django_two_backends.py` runs them in a separate process."""

import os
from datetime import timedelta
from io import StringIO
from pathlib import Path
from unittest import mock

import pytest
from django.contrib.auth.models import Permission, User
from django.core.management import call_command
from django.db import connections
from django.test import SimpleTestCase, TestCase
from two_backends import tasks

from relet.contrib.django import Backend, app, configuration, jobs_of_test
from relet.contrib.django.apps import check_store
from relet.contrib.django.framework import signals
from relet.errors import DefinitionError, SettingsError


def finished(result):
    jobs_of_test().run_until_idle(skip_ahead=True)
    result.refresh()
    return result


class InlineTests(TestCase):
    def setUp(self):
        jobs_of_test(errors="ignore")

    def test_inline_setting_runs_a_job_and_its_retries_during_enqueue(self):
        with self.settings(RELET={"inline_tests": True}):
            result = tasks.fail_without_policy.enqueue()
        assert result.attempts == 3
        tasks.describe.enqueue()
        assert jobs_of_test().assert_enqueued(tasks.describe).state == "ready"

    def test_results_and_signals_are_those_of_the_immediate_backend(self):
        heard = []

        def hear(signal, task_result, **_):
            heard.append((signal, task_result.status, task_result.attempts))

        def observe(task, *args):
            heard.clear()
            result = task.enqueue(*args)
            assert result.enqueued_at <= result.started_at <= result.finished_at
            errors = [error.exception_class for error in result.errors]
            return result.status, result.attempts, result.args, errors or result.return_value, [*heard]

        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(hear)
            self.addCleanup(signal.disconnect, hear)
        calls = [(tasks.divide, 6, 3), (tasks.divide, 1, 0), (tasks.divide_later, 6, 3), (tasks.delegate,)]
        with self.settings(RELET={"inline_tests": True}):
            ours = [observe(*call) for call in calls]
        immediate = {"BACKEND": f"{signals.__package__}.backends.immediate.ImmediateBackend"}
        with self.settings(TASKS={"default": immediate}):
            assert ours == [observe(*call) for call in calls]
        assert [seen[3] for seen in ours] == [2, [ZeroDivisionError], 2, 4]

    async def test_async_enqueue_returns_the_stored_result(self):
        with self.settings(RELET={"inline_tests": True}):
            result = await tasks.divide.aenqueue(6, 3)
        assert result.return_value == 2
        assert result == await tasks.divide.aget_result(result.id)


class TaskErrors(TestCase):
    def test_exception_is_logged_on_request(self):
        jobs_of_test(errors="report")
        with self.assertLogs("relet.testing") as log:
            finished(tasks.divide.enqueue(1, 0))
        assert "ZeroDivisionError" in log.output[0]

    def test_exception_is_raised_unless_the_test_ignores_it(self):
        tasks.divide.enqueue(1, 0)
        with pytest.raises(ZeroDivisionError):
            jobs_of_test().run_until_idle()
        jobs_of_test(errors="ignore")
        assert finished(tasks.divide.enqueue(1, 0)).status == "FAILED"


class Options(TestCase):
    def setUp(self):
        jobs_of_test(errors="ignore")

    def test_retry_option_of_the_backend_overrides_the_default_of_one_attempt(self):
        assert finished(tasks.fail_without_policy.enqueue()).attempts == 3

    def test_policy_decorator_on_a_task_overrides_the_options_of_its_backend(self):
        assert finished(tasks.fail_with_one_attempt.enqueue()).attempts == 1

    def test_django_task_inherits_unset_options_from_its_backend(self):
        assert finished(tasks.fail_with_timeout.enqueue()).attempts == 3

    def test_django_backend_rejects_unsupported_options(self):
        for name, error in (("queue", DefinitionError), ("priority", DefinitionError), ("retries", TypeError)):
            with pytest.raises(error, match=name):
                Backend("other", {"OPTIONS": {name: 1}})

    def test_running_task_sees_its_declared_priority_queue_and_backend(self):
        assert finished(tasks.describe.enqueue()).return_value == [7, "reports", "default", [], {}]

    def test_django_task_can_be_enqueued_with_a_different_priority_queue_and_backend(self):
        result = finished(tasks.describe.using(priority=-3, queue_name="other", backend="retrying").enqueue())
        assert result.return_value == [-3, "other", "retrying", [], {}]
        assert tasks.describe.get_result(result.id).backend == "retrying"

    def test_django_task_enqueued_through_the_relet_api_keeps_its_priority_and_queue(self):
        job = app.task_of(tasks.describe).enqueue()
        assert finished(tasks.describe.get_result(job.id)).return_value[:2] == [7, "reports"]

    def test_running_task_sees_keyword_arguments_as_they_were_passed(self):
        assert finished(tasks.describe.enqueue(1, second=2)).return_value[3:] == [[1], {"second": 2}]


class Results(TestCase):
    def setUp(self):
        jobs_of_test(errors="ignore")

    def test_task_waiting_for_a_retry_has_status_ready_and_lists_the_previous_error(self):
        result = tasks.fail_once.enqueue()
        jobs_of_test().run_until_idle()
        result.refresh()
        assert (result.status, result.attempts, result.finished_at) == ("READY", 1, None)
        assert [error.exception_class for error in result.errors] == [ValueError]

    def test_django_result_keeps_separate_start_times_for_the_first_and_the_latest_attempt(self):
        result = finished(tasks.fail_once.enqueue())
        assert result.last_attempted_at - result.started_at > timedelta(minutes=10)

    def test_retry_keeps_the_original_start_time_in_the_task_started_signal(self):
        started = self.results_sent_by(signals.task_started)
        finished(tasks.fail_once.enqueue())
        first, second = started
        assert second.started_at == first.started_at < second.last_attempted_at

    def test_task_finished_signal_is_sent_for_cancelled_and_rejected_jobs(self):
        """It is not sent for a snoozed job."""
        sent = self.results_sent_by(signals.task_finished)
        for outcome in ("cancel", "reject", "snooze"):
            tasks.end_with.enqueue(outcome)
        assert jobs_of_test().run_until_idle() == 3
        assert sorted((result.args[0], result.status) for result in sent) == [
            ("cancel", "FAILED"),
            ("reject", "FAILED"),
        ]

    def test_task_that_raises_reject_has_exactly_one_error_in_its_result(self):
        result = finished(tasks.end_with.enqueue("reject"))
        assert [error.exception_class_path for error in result.errors] == ["relet.Reject"]

    def test_django_task_that_missed_its_deadline_is_failed_with_one_error(self):
        result = tasks.urgent.enqueue()
        jobs_of_test().advance("2m")
        assert (finished(result).status, len(result.errors)) == ("FAILED", 1)

    def results_sent_by(self, signal):
        results = []

        def receive(task_result, **_):
            results.append(task_result)

        signal.connect(receive)
        self.addCleanup(signal.disconnect, receive)
        return results


class Access(TestCase):
    def log_in(self, *permissions, **fields):
        user = User.objects.create(username="ann", **fields)
        user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
        self.client.force_login(user)
        return user

    def role(self):
        return self.client.get("/jobs/api/v1/whoami").json().get("role")

    def test_deactivated_superuser_loses_access(self):
        self.log_in(is_superuser=True)
        assert self.role() == "admin"
        User.objects.update(is_active=False)
        assert self.role() is None
        assert self.client.get("/jobs/admin/workers").status_code == 403

    def test_user_who_may_both_view_and_manage_jobs_gets_the_operator_role(self):
        self.log_in("view_jobs", "steer_jobs")
        assert self.role() == "operator"

    def test_removed_permission_takes_effect_at_the_next_request(self):
        user = self.log_in("view_jobs", is_staff=True)
        assert self.role() == "viewer"
        user.user_permissions.clear()
        assert self.role() is None

    def test_api_token_works_without_a_django_login(self):
        token = app.tokens.add("ci", role="operator").token
        response = self.client.get("/jobs/api/v1/whoami", headers={"authorization": f"Bearer {token}"})
        assert response.json()["role"] == "operator"

    def test_inbound_webhook_is_not_redirected_to_the_login(self):
        assert self.client.post("/jobs/hooks/unknown", {}, "application/json").status_code == 404

    def test_anonymous_user_is_sent_to_the_configured_login(self):
        with self.settings(LOGIN_URL="/sso/"):
            assert self.client.get("/jobs/admin/workers").url == "/sso/?next=/jobs/admin/workers"

    def test_relet_management_command_leaves_environment_variables_as_it_found_them(self):
        with mock.patch.dict(os.environ, RELET_APP="other:app"):
            call_command("relet", "jobs", "ls", stdout=StringIO(), stderr=StringIO())
            assert (os.environ["RELET_APP"], os.environ.get("RELET_URL")) == ("other:app", None)


class Configuration(SimpleTestCase):
    def load(self, setting, **environment):
        with self.settings(RELET=setting, BASE_DIR=Path("/srv/site")), mock.patch.dict(os.environ, environment):
            return configuration.load()

    def test_url_from_the_environment_overrides_the_default_database(self):
        assert self.load({})[1] == "default"
        settings, alias = self.load({}, RELET_URL="sqlite:////srv/env.db")
        assert (settings.url, alias) == ("sqlite:////srv/env.db", None)

    def test_database_alias_in_the_django_settings_overrides_the_relet_url_environment_variable(self):
        settings, alias = self.load({"database": "archive"}, RELET_URL="sqlite:////srv/env.db")
        assert (settings.url, alias) == (configuration.url("archive"), "archive")

    def test_django_settings_are_merged_with_environment_variables_and_take_precedence(self):
        settings, _ = self.load({"SLOTS": 3}, RELET_SLOTS="9", RELET_TIER="2")
        assert (settings.slots, settings.tier) == (3, 2)

    def test_empty_django_setting_is_treated_as_unset_but_zero_is_not(self):
        settings, alias = self.load({"url": "", "slots": None, "tier": 0}, RELET_SLOTS="9", RELET_TIER="2")
        assert (alias, settings.slots, settings.tier) == ("default", 9, 0)

    def test_relative_sqlite_path_is_resolved_against_base_dir_and_an_absolute_path_is_kept(self):
        assert self.load({"url": "sqlite:///jobs.db"})[0].url == "sqlite:////srv/site/jobs.db"
        assert self.load({"url": "sqlite:////var/jobs.db"})[0].url == "sqlite:////var/jobs.db"

    def test_imports_setting_accepts_one_module_name_or_a_list_of_them(self):
        for value in ("shop.jobs", ["shop.jobs"]):
            with self.settings(RELET={"imports": value}):
                assert list(configuration.imports()) == ["shop.jobs"]

    def test_sqlite_path_containing_a_question_mark_or_hash_sign_is_rejected(self):
        for name in ("/srv/a?b.db", "/srv/a#b.db"):
            with mock.patch.dict(connections["archive"].settings_dict, NAME=name), pytest.raises(SettingsError):
                configuration.url("archive")

    def test_django_system_check_warns_only_when_the_sqlite_transaction_mode_is_deferred(self):
        for mode, warns in ((None, True), ("DEFERRED", True), ("immediate", False), ("EXCLUSIVE", False)):
            database = {"NAME": "/srv/site/db.sqlite3", "OPTIONS": {"transaction_mode": mode}}
            with mock.patch.dict(connections["default"].settings_dict, database):
                assert ("relet.W003" in [message.id for message in check_store()]) is warns, mode
