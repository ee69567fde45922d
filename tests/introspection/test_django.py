"""Check what Relet assumes about the internals of Django."""

import subprocess
import sys
from textwrap import dedent

PROGRAM = """
import unittest, django
from django.conf import settings
from django.db import connection, transaction
from django.test import TestCase, utils
from relet.introspection.django import is_django_in_tests, is_test_case_block

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()

class Case(TestCase):
    def test(self):
        with transaction.atomic():
            print([is_test_case_block(block) for block in connection.atomic_blocks])

print(is_django_in_tests())
utils.setup_test_environment()
print(is_django_in_tests())
unittest.main(exit=False)
utils.teardown_test_environment()
print(is_django_in_tests())
"""


def test_test_environment_and_its_transactions_are_recognized():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)

    assert output.splitlines() == ["False", "True", "[True, True, False]", "False"]


REPLACING = """
import contextlib, sys, django
from django.conf import settings
from django.db import connection, transaction
from relet.introspection import django as internals

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
django.setup()
"""


def printed_by(code, folder):
    command = [sys.executable, "-c", REPLACING + dedent(code), folder / "shop.db"]
    return subprocess.check_output(command, text=True).splitlines()


def test_atomic_blocks_end_through_the_watched_methods(tmp_path):
    code = """
        internals.watch_transactions(
            connection, on_commit=lambda: print("commit"), on_rollback=lambda savepoint: print(savepoint is not None)
        )
        for fails in (False, True):
            with transaction.atomic():
                with transaction.atomic():
                    transaction.set_rollback(True)
                transaction.set_rollback(fails)
        connection.close()
    """

    assert printed_by(code, tmp_path) == ["True", "commit", "True", "False", "False"]


def test_commit_calls_the_wrapped_hooks(tmp_path):
    code = """
        with transaction.atomic():
            transaction.on_commit(lambda: print("hook"))
            internals.wrap_commit_hooks(connection, lambda hook: print("around") or hook())
    """

    assert printed_by(code, tmp_path) == ["around", "hook"]


def test_connection_opens_with_the_default_options(tmp_path):
    code = """
        with internals.default_options(connection, timeout=7):
            print(*connection.cursor().execute("pragma busy_timeout").fetchone())
        print(connection.settings_dict["OPTIONS"])
    """

    assert printed_by(code, tmp_path) == ["7000", "{}"]


def test_enabled_health_check_runs_in_its_wrapper_at_the_next_use(tmp_path):
    code = """
        connection.settings_dict["CONN_MAX_AGE"] = None
        connection.cursor()
        internals.wrap_health_checks(connection, lambda driver: print("check") or contextlib.nullcontext())
        connection.close_if_unusable_or_obsolete()
        internals.enable_health_check(connection)
        connection.cursor()
    """

    assert printed_by(code, tmp_path) == ["check"]
