"""Check what Relet assumes about the internals of unittest and pytest."""

import subprocess
import sys

from relet.introspection import test_runners
from relet.introspection.test_runners import (
    is_chosen_by_test,
)

PROGRAM = """
import unittest
from relet.introspection.test_runners import add_unittest_cleanup, is_chosen_by_test, is_unittest_running

def report(place):
    has_test = add_unittest_cleanup(lambda: print("cleanup of", place))
    print(place, has_test, is_unittest_running(), is_chosen_by_test("sqlite://"))

class Case(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        report("class")

    def test(self):
        report("test")

report("before")
unittest.main(exit=False)
report("after")
"""


def test_unittest_is_recognized_only_while_it_runs():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True).splitlines() == [
        "before False False False",
        "class True True True",
        "test True True True",
        "cleanup of test",
        "cleanup of class",
        "after False False False",
    ]


def test_pytest_calls_tests_and_patches_from_the_expected_modules(request, monkeypatch):
    assert type(request.node).runtest.__module__ in test_runners._TEST_CALLERS
    assert monkeypatch.setattr.__module__ in test_runners._PATCHERS
    assert is_chosen_by_test("sqlite://")
