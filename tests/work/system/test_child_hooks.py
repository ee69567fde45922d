"""A job in a child process has the hooks of its worker. A job in a thread of the same worker is the control."""

import json
import os
import subprocess
import sys
from contextlib import closing

import pytest

from relet import App
from tests.docs.pages import ROOT

pytestmark = pytest.mark.slow

CORE = """
from contextvars import ContextVar
from relet import App

app = App("sqlite:///jobs.db")
entered = ContextVar("entered", default=())
"""
TASKS = """
import json
from core import app, entered

def record(name):
    with open("seen", "a") as file:
        print(json.dumps([name, entered.get()]), file=file)

@app.task
def in_thread():
    record("thread")

@app.task(executor="process", retry=1)
def in_child():
    record("child")
"""
ENQUEUE = "import tasks\njobs = [task.enqueue() for task in (tasks.in_thread, tasks.in_child, tasks.in_child)]\n"
COUNT_IMPORT = "with open('imports', 'a') as file: file.write('x')\n"
RUN_WORKER = ENQUEUE + "with tasks.app.worker():\n    [job.result('45s') for job in jobs]\n"
ENTRY = "import tasks\nfrom core import app\n"


def hook(name, decorator="app.around_run"):
    return f"""
from core import app, entered

@{decorator}
def {name}():
    entered.set((*entered.get(), "{name}"))
    yield
"""


class Project:
    def __init__(self, folder):
        self.folder = folder
        self.env = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
        self.write(core=CORE, tasks=TASKS)

    def write(self, **modules):
        for name, text in modules.items():
            (self.folder / f"{name}.py").write_text(text)

    def python(self, *words, status=0):
        """Run Python, and return the warnings about hooks."""
        command = [sys.executable, *words]
        done = subprocess.run(command, cwd=self.folder, env=self.env, capture_output=True, text=True, check=False)
        assert done.returncode == status, done.stderr
        return [line for line in (done.stdout + done.stderr).splitlines() if "without these hooks" in line]

    def work(self, status=0):
        self.python("-c", ENQUEUE)
        return self.python("-m", "relet", "worker", "-A", "entry", "--burst", status=status)

    def seen(self):
        """Return the hooks that the job in a thread has entered, and those of the jobs in children."""
        first, second, thread = sorted(map(json.loads, (self.folder / "seen").read_text().splitlines()))
        assert first == second
        return thread[1], first[1]

    def errors(self):
        with closing(App(f"sqlite:///{self.folder}/jobs.db")) as app:
            return [letter.error for letter in app.dead.list()]

    def imports(self):
        return len((self.folder / "imports").read_text())


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


@pytest.mark.parametrize("fork_children", ["false", "true"])
def test_child_has_the_hooks_of_all_modules_in_the_workers_order(project, fork_children):
    project.env["RELET_FORK_CHILDREN"] = fork_children
    project.write(tasks=TASKS + hook("second"), entry=hook("first") + ENTRY + hook("third"))
    assert project.work() == []
    assert project.seen() == (["first", "second", "third"],) * 2


def test_child_does_not_import_the_application_if_it_already_has_every_hook(project):
    project.write(tasks=TASKS + hook("tenant"), entry=ENTRY + COUNT_IMPORT)
    assert project.work() == []
    assert (project.seen(), project.imports()) == ((["tenant"], ["tenant"]), 1)


@pytest.mark.parametrize("has_imported_others", [False, True])
def test_job_does_not_run_without_a_hook_whose_import_fails(project, has_imported_others):
    only_once = "open('port', 'x').close()\n"
    project.write(entry=ENTRY + hook("tenant") * has_imported_others + only_once + hook("lost"))

    project.work(status=1)

    errors = project.errors()
    assert ["hook lost. The reason is that the import of entry fails there" in error for error in errors] == [True] * 2
    assert len((project.folder / "seen").read_text().splitlines()) == 1


def test_module_that_fails_after_its_first_hook_does_not_register_that_twice(project):
    unrelated = hook("lost", "app.around_run('tasks.in_thread')")
    project.write(entry=ENTRY + "import hooks", hooks=hook("tenant") + "open('port', 'x').close()" + unrelated)
    project.work()
    assert project.seen() == (["tenant", "lost"], ["tenant"])


@pytest.mark.parametrize("command", [["script.py"], ["-c", "import script"]])
def test_script_does_not_run_again_for_a_hook_of_another_task(project, command):
    unrelated = hook("unrelated", "app.around_run('tasks.in_thread')")
    script = "import hooks, logging\nlogging.basicConfig()\n" + COUNT_IMPORT + unrelated + RUN_WORKER
    project.write(hooks=hook("tenant"), script=script)
    assert project.python(*command) == []
    assert (project.seen(), project.imports()) == ((["tenant", "unrelated"], ["tenant"]), 1)


def test_child_finds_a_task_that_is_made_of_another_modules_function(project):
    project.write(
        library="def build():\n    open('built', 'x').close()",
        entry=ENTRY + "import library\napp.task(library.build, name='build', executor='process')",
    )
    project.python("-m", "relet", "enqueue", "build", "-A", "entry")
    project.work()
    assert (project.folder / "built").exists()


def test_child_has_the_hooks_from_the_imports_in_djangos_settings(project):
    project.env["DJANGO_SETTINGS_MODULE"] = "settings"
    project.write(
        core=CORE.replace('app = App("sqlite:///jobs.db")', "from relet.contrib.django import app"),
        hooks=hook("tenant"),
        settings="""
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "relet.contrib.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
RELET = {"url": "sqlite:///jobs.db", "imports": ["tasks", "hooks"]}
""",
    )
    project.python("-c", "import django\ndjango.setup()\n" + ENQUEUE)
    assert project.python("-m", "django", "relet", "worker", "--burst") == []
    assert project.seen() == (["tenant"], ["tenant"])


def test_setup_that_works_only_in_the_worker_is_reported_and_fails_no_job(project):
    serve_metrics = "@app.around_worker\ndef serve_metrics():\n    with open('port', 'x'):\n        yield\n"
    project.write(entry=ENTRY + serve_metrics + hook("tenant"))
    (warning,) = project.work()
    assert "serve_metrics fails there with FileExistsError" in warning
    assert project.seen() == (["tenant"], ["tenant"])


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_import_of_the_hooks_does_not_count_against_the_tasks_memory(project):
    limited = TASKS.replace("retry=1", "retry=1, memory='200M'").replace(
        'record("child")', 'bytes(50 << 20); record("child")'
    )
    project.write(tasks=limited, entry=ENTRY + "MODELS = bytes(300 << 20)" + hook("tenant"))
    assert project.work() == []
    assert project.seen() == (["tenant"], ["tenant"])


@pytest.mark.parametrize("failure", ["{}['jobs']", "import os; os._exit(1)"])
def test_traceback_of_a_failed_run_names_the_hook_that_its_child_has_skipped(project, failure):
    serve_metrics = "@app.around_worker\ndef serve_metrics():\n    with open('port', 'x'):\n        yield\n"
    project.write(tasks=TASKS.replace('record("child")', failure), entry=ENTRY + serve_metrics)
    project.work(status=1)

    with closing(App(f"sqlite:///{project.folder}/jobs.db")) as app:
        stacks = [app.dead.get(job.id).stack for job in app.jobs.list(state="dead")]
    assert ["had to skip these hooks: serve_metrics" in stack for stack in stacks] == [True, True]


BLOCKS_UNTIL_NAMED = """
import logging, os, time
from relet.work.runs import slow_hooks

slow_hooks.SLOW_AFTER_US = 0
pid = str(os.getpid())
event = "worker.hook_slow" if os.environ.setdefault("WORKER", pid) == pid else "worker.child_hook_slow"

def record(line):
    with open(line.funcName, "a") as file:
        print(line.getMessage(), file=file)
    return True

logging.getLogger("relet").addFilter(record)

@app.around_worker
def await_leader():
    while not os.path.exists(event):
        time.sleep(0.01)
    yield
"""


@pytest.mark.parametrize("keyword", ["def", "async def"])
def test_hook_that_blocks_is_named_once_for_the_worker_and_once_for_all_children(project, keyword):
    project.write(entry=ENTRY + BLOCKS_UNTIL_NAMED.replace("def await_leader", f"{keyword} await_leader"))
    project.work()

    for event in ("worker.hook_slow", "worker.child_hook_slow"):
        (line,) = (project.folder / event).read_text().splitlines()
        assert "await_leader has not reached its yield" in line
    assert not (project.folder / "log.skipped").exists()


@pytest.mark.parametrize("fork_children", ["false", "true"])
def test_guides_hook_takes_its_lock_only_in_the_worker(project, fork_children):
    page = (ROOT / "docs/reference/processes.md").read_text()
    section = page.partition("### Run part of a hook only in the worker")[2]
    project.env["RELET_FORK_CHILDREN"] = fork_children
    project.write(entry=ENTRY + section.partition("```python")[2].partition("```")[0])

    assert project.work() == []
    assert project.seen() == ([], [])
    assert (project.folder / "leader.lock").exists()
