"""Follows the README's examples as a reader would, and compares its table with the measurements."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from benchmarks.headlines import headlines
from benchmarks.peers.ratios import DEFAULT_ROWS, ROWS
from tests.contrib.programs import TIMEOUT_S, Folder
from tests.contrib.test_django_project import Project
from tests.docs.pages import blocks_of
from tests.docs.test_tutorial import shape, shown
from tests.support.pages import FIGURES, README, table_rows
from tests.support.waiting import until

FILES = {block.file: block.text for block in blocks_of(README) if block.file}
COMMANDS = shown(README)

PAYMENT_MODEL = """
class Payment(models.Model):
    order_id = models.IntegerField()
"""
FLOW_TEST = """
from flows import app, welcome
from relet.testing import Harness

with Harness(app) as t:
    job = welcome.enqueue("Ada")
    t.play("2d")
    print(job.state.value)
    t.play("2d")
    print(job.result("1s"))
"""
CELERY_APP = """
from pathlib import Path

from celery import Celery

app = Celery("proj", broker="memory://")


@app.task
def ship():
    Path("shipped").touch()
"""


def arguments(start: str) -> list[str]:
    """Return the arguments with which Python runs the README's last command that starts like this."""
    command = [command for command in COMMANDS if command.startswith(start)][-1]
    program, *words = shlex.split(command.removesuffix("&"))
    return words if program == "python" else ["-m", program, *words]


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_first_job_runs_on_an_empty_database(database: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue("pg_url") if database == "postgres" else "sqlite:///jobs.db"
    (tmp_path / "tasks.py").write_text(FILES["tasks.py"].replace("sqlite:///jobs.db", url), "utf-8")
    folder = Folder(tmp_path)

    folder.python(*arguments("relet migrate -A"))
    with folder.running(*arguments("relet worker")):
        printed = folder.python(*arguments("python -c"))

    assert [shape(printed)] == [output for command, output in COMMANDS.items() if command.startswith("python -c")]


@pytest.mark.slow
def test_first_worker_prints_a_note_of_one_line(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(FILES["tasks.py"], "utf-8")

    lines = Folder(tmp_path).python(*arguments("relet worker"), "--burst").splitlines()

    (note,) = [line for line in lines if line.startswith(("  note", "   "))]  # A continued note is indented further.
    assert "without a timeout" in note
    assert note.endswith("greet-team")
    assert len(note) <= 100


@pytest.mark.slow
def test_atomic_task_runs_in_a_new_django_project(tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.python("-m", "django", "startproject", "mysite", ".")
    project.manage("startapp", "billing")
    project.add("mysite/settings.py", 'INSTALLED_APPS += ["billing"]')
    project.add("billing/models.py", PAYMENT_MODEL)
    project.add("billing/tasks.py", FILES["billing/tasks.py"])
    advice = project.manage("shell", "-c", "import billing.tasks", status=1)
    assert 'add "relet.contrib.django" and "relet.contrib.django.atomic" to INSTALLED_APPS' in advice

    project.add("mysite/settings.py", FILES["mysite/settings.py"])
    project.manage("makemigrations", "billing")
    project.manage("migrate")
    project.shell("from billing.tasks import pay; pay.enqueue(7)")
    project.manage("relet", "worker", "--burst")

    paid = "from billing.models import Payment; print(*Payment.objects.values_list('order_id', flat=True))"
    assert project.shell(paid) == "7"


@pytest.mark.slow
def test_flow_sleeps_and_then_finishes(tmp_path: Path) -> None:
    for name in ("tasks.py", "flows.py"):
        (tmp_path / name).write_text(FILES[name], "utf-8")
    folder = Folder(tmp_path)

    folder.python("-c", 'from flows import welcome; welcome.enqueue("Ada")')
    folder.python("-m", "relet", "worker", "-A", "flows", "--burst")

    assert "flows.welcome" in folder.python("-m", "relet", "jobs", "ls", "-A", "flows", "--state", "scheduled")
    assert folder.python("-c", FLOW_TEST).splitlines()[-2:] == ["scheduled", "Hello, Ada! How were your first days?"]


@pytest.mark.slow
def test_celery_application_runs_with_the_two_variables(tmp_path: Path, pg_url: str) -> None:
    (tmp_path / "proj.py").write_text(CELERY_APP, "utf-8")
    variables = dict(word.split("=") for word in arguments("export")[2:])
    folder = Folder(tmp_path, **variables | {"RELET_URL": pg_url})

    folder.python(*arguments("relet migrate"))
    folder.python("-c", "from proj import ship; ship.delay()")
    with folder.running(*arguments("celery"), "--concurrency", "1"):
        until((tmp_path / "shipped").exists, TIMEOUT_S)


def test_table_of_speed_repeats_the_measured_figures() -> None:
    printed = table_rows(README, "headlines")
    _, atomic_rate, *_ = printed.pop("Atomic task on Relet, PostgreSQL")
    assert f"{atomic_rate} jobs/s" == table_rows(FIGURES, "ratios")[ROWS["atomic"].title][0]

    assert len(printed) == 3
    for title, cells in printed.items():
        _, _, enqueues, backlog, start, _ = table_rows(FIGURES, "everyday")[title]
        assert cells == ["does nothing", backlog, enqueues, f"{start.split()[0]} ms"]


def test_table_of_speed_and_its_flush_time_are_up_to_date() -> None:
    assert f"<!-- headlines:begin -->\n{headlines()}\n<!-- headlines:end -->" in README.read_text("utf-8")


def test_page_of_benchmarks_has_the_ratios_that_the_next_run_measures() -> None:
    assert list(table_rows(FIGURES, "ratios")) == [ROWS[name].title for name in DEFAULT_ROWS]
