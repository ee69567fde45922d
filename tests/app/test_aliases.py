"""Autocompletion shows only the documented API, and the internal names of earlier releases keep working."""

import re
from unittest import mock

import pytest

from docs.generators.api import api
from relet import App
from relet.app.aliases import APP_ALIASES, TASK_ALIASES


def double(number: int) -> int:
    return 2 * number


@pytest.fixture
def owners(app):
    return {"app": app, "task": app.task(double)}


@pytest.mark.slow
def test_every_name_that_completes_is_in_the_reference(owners):
    owners["task"].enqueue(1)  # Some attributes exist only after the first use.
    reference = "\n".join(section for sections in api().values() for section in sections)
    documented = set(re.findall(r"(?:^### |In async code, use )`([\w.]+)`", reference, re.MULTILINE))

    completed = {f"{owner}.{name}" for owner, value in owners.items() for name in dir(value) if name[0] != "_"}

    assert {"app.task", "app.queues", "task.enqueue", "task.name"} <= completed
    assert completed - documented == set()


@pytest.mark.parametrize(("owner", "aliases"), [("app", APP_ALIASES), ("task", TASK_ALIASES)])
def test_old_names_work_but_do_not_complete(owners, owner, aliases):
    value = owners[owner]

    assert [old for old, new in aliases.items() if getattr(value, old) != getattr(value, new)] == []
    assert aliases.keys().isdisjoint(dir(value))


def test_patching_an_old_name_takes_effect_until_it_is_undone(app):
    task = app.task(double)

    with mock.patch.object(app, "submit", return_value="patched"):
        assert task.enqueue(1) == "patched"

    assert task.enqueue(1).state == "ready"


def test_subclass_overrides_an_old_name(app):
    seen = []

    class RecordingApp(App):
        def submit(self, call):
            seen.append(call.args)
            return super().submit(call)

    with RecordingApp(app.url) as recording:
        assert recording.task(double).enqueue(3).state == "ready"

    assert seen == [(3,)]
