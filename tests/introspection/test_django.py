"""Check what Relet assumes about the internals of Django."""

import subprocess
import sys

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
