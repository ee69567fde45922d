"""Test declaring tasks: validation at declaration time, and the properties of a declared task."""

import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest

from relet import App, Context, Retry, Task
from relet.app.tasks.task import AsyncTask
from relet.errors import DefinitionError, UsageError


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


def plain(a: int, b: int = 1) -> int:
    """Adds."""
    return a + b


def test_default_task_name_is_the_import_path_of_its_function(app: App) -> None:
    task = app.task(plain)
    assert task.name == f"{__name__}.plain"
    assert app.tasks == {task.name: task}
    assert (task.__name__, task.__doc__) == ("plain", "Adds.")


@pytest.mark.slow
def test_task_defined_in_the_main_script_is_named_after_the_script_file(tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(
        "from relet import App\napp = App()\n@app.task\ndef add() -> None: ...\nprint(add.name)\n"
    )
    by_file = subprocess.run([sys.executable, "jobs.py"], cwd=tmp_path, capture_output=True, text=True, check=True)
    by_module = subprocess.run([sys.executable, "-m", "jobs"], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert (by_file.stdout, by_module.stdout) == ("jobs.add\n", "jobs.add\n")


def test_creating_app_reads_no_settings_and_creates_no_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RELET_LEASE", "nonsense")
    app = App(f"sqlite:///{tmp_path}/no/such/place.db")
    app.task(plain)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_app_without_url_uses_store_from_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RELET_URL", f"sqlite:///{tmp_path}/env.db")
    with App():
        assert (tmp_path / "env.db").exists()


def test_function_declared_as_a_task_can_still_be_called_directly(app: App) -> None:
    assert app.task(plain)(1, b=2) == 3


def test_task_called_as_a_plain_function_gets_a_context_whose_methods_do_nothing(app: App) -> None:
    @app.task
    def halfway(ctx: Context, n: int) -> int:
        ctx.progress(50)
        ctx.lease.check()
        return n

    assert halfway(7) == 7


def test_coroutine_functions_make_async_tasks(app: App) -> None:
    @app.task
    async def later() -> None: ...

    assert isinstance(later, AsyncTask)
    assert (later.is_async, app.task(plain).is_async) == (True, False)


def test_context_parameter_is_excluded_from_job_arguments(app: App) -> None:
    @app.task
    def first(ctx: Context, n: int) -> None: ...

    assert (first._takes_context, list(first._codec.signature.parameters)) == (True, ["n"])


def test_task_options_such_as_durations_and_sizes_are_parsed_when_the_task_is_declared(app: App) -> None:
    task = app.task(
        name="t", queue="q", priority="high", retry=5, timeout="2m", unique="k:{a}", expires=60, deadline="1h",
        requires={"gpu": "a100"}, executor="process", memory="1G", cpu="10s", max_crashes=2, on_conflict="raise",
    )(plain)  # fmt: skip
    spec = task._spec
    assert (spec.queue, spec.priority, spec.retry, spec.timeout_us) == ("q", 2, Retry(5), 120_000_000)
    assert (spec.expires_us, spec.deadline_us, spec.needs) == (60_000_000, 3_600_000_000, ("gpu=a100",))
    assert (spec.executor, spec.memory_bytes, spec.cpu_us, spec.max_crashes) == ("process", 2**30, 10_000_000, 2)
    assert (spec.unique and spec.unique.text, spec.on_conflict) == ("k:{a}", "raise")


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"queue": "a\nb"}, "queue name"),
        ({"priority": "urgent"}, "priority"),
        ({"timeout": "5 parsecs"}, "timeout"),
        ({"timeout": 0}, "longer than zero"),
        ({"retry": 0}, "at least 1 attempt"),
        ({"unique": "k:{c}"}, r"\{c\} is not a parameter"),
        ({"unique": "k:{a"}, "key template"),
        ({"on_conflict": "raise"}, "Set unique="),
        ({"unique": "k", "on_conflict": "explode"}, "'existing', 'raise', 'replace', 'supersede' or 'debounce'"),
        ({"unique": "k", "on_conflict": "debounce"}, "needs a time window"),
        (
            {"unique": "k", "on_conflict": "raise", "debounce": "1s"},
            "debounce cannot be combined with on_conflict='raise'",
        ),
        ({"requires": {"gpu": 1.5}}, "capability"),
        ({"executor": "gpu"}, "executor"),
        ({"memory": "1G"}, "executor='process'"),
        ({"executor": "process", "memory": "much"}, "memory"),
        ({"max_crashes": 0}, "max_crashes"),
        ({"name": ""}, "task name"),
    ],
)
def test_invalid_task_option_is_rejected_at_declaration(app: App, options: dict, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        app.task(**options)(plain)
    assert app.tasks == {}


def test_unknown_option_raises_type_error_with_suggestion(app: App) -> None:
    with pytest.raises(TypeError, match="'que'; did you mean 'queue'"):
        app.task(que="x")
    with pytest.raises(TypeError, match="'dely'; did you mean 'delay'"):
        app.task(plain).options(dely=5)


def test_unsupported_callable_is_rejected_as_task(app: App) -> None:
    def generator():
        yield 1

    def context_second(n: int, ctx: Context) -> None: ...

    def unknown_hint(n: "Nothing") -> None: ...  # noqa: F821

    for fn, reason in (
        (generator, "generator"),
        (context_second, "first parameter"),
        (unknown_hint, "Nothing"),
        (7, "import path"),
    ):
        with pytest.raises(DefinitionError, match=reason):
            app.task(fn)
    with pytest.raises(DefinitionError, match="already a task"):
        app.task(app.task(plain))


def test_duplicate_task_name_is_rejected(app: App) -> None:
    app.task(name="same")(plain)

    def other() -> None: ...

    with pytest.raises(DefinitionError, match=r"two tasks named 'same': .*plain .*other"):
        app.task(name="same")(other)
    for _ in range(2):
        app.task(plain)  # Declaring the same function again is allowed, because a module reload does that.


def test_setting_options_on_a_task_returns_a_copy_of_the_same_type_and_leaves_the_original_unchanged(app: App) -> None:
    @app.task
    async def later(n: int) -> None: ...

    changed = later.options(queue="other").options(priority=7)
    assert type(changed) is type(later)
    job = changed._new_job(bytes(16), (1,), {})
    assert (job.queue, job.priority) == ("other", 7)
    assert later._new_job(bytes(16), (1,), {}).queue == "default"


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"delay": "1h", "at": datetime(2030, 1, 1, tzinfo=UTC)}, "both"),
        ({"at": datetime(2030, 1, 1)}, "time zone"),  # noqa: DTZ001
        ({"delay": -1}, "negative"),
        ({"delay": "1h", "expires": "30m"}, "run out of time before it may start"),
        ({"max_attempts": 0}, "at least 1"),
        ({"queue": "*"}, "all queues"),
        ({"tags": {"a\n": "b"}}, "^tag .* whitespace"),
        ({"tags": {"a": "b" * 129}}, "^tag .* longer than 128 bytes"),
        ({"on_conflict": "raise"}, "only apply to a job with a unique key"),
        ({"unique": "k:{zz}"}, "is not a parameter"),
        ({"debounce": 0, "unique": "k"}, "longer than zero"),
    ],
)
def test_invalid_enqueue_option_is_rejected_as_soon_as_it_is_set(app: App, options: dict, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        app.task(plain).options(**options)


def test_options_set_for_one_enqueue_are_stored_on_the_job(app: App) -> None:
    task: Task[..., int] = app.task(unique="k:{a}:{b}")(plain)
    configured = task.options(
        timeout="1s", expires="1h", deadline="2h", max_attempts=9, tags={"x": "y"}, requires={"gpu": True}
    )
    job = configured._new_job(bytes(16), (3,), {})
    options = job.options
    assert (options.timeout_us, options.expires_us, options.deadline_us) == (1_000_000, 3_600_000_000, 7_200_000_000)
    assert (options.max_attempts, options.tags, job.needs, options.unique) == (9, {"x": "y"}, ("gpu=true",), "k:3:1")


def test_running_a_task_directly_with_run_now_records_its_progress_logs_and_costs(app: App) -> None:
    @app.task
    async def charge(ctx: Context, cents: int) -> tuple[str, int]:
        ctx.progress(50, "half")
        ctx.log("paid", cents=cents)
        ctx.cost("0.25", kind="llm")
        ctx.cost("0.50", kind="llm")
        return "ok", cents

    trial = charge.run_now(7)
    assert trial.result == ("ok", 7)
    assert [(p.percent, p.message) for p in trial.progress] == [(50.0, "half")]
    assert [(line.message, line.fields) for line in trial.logs] == [("paid", {"cents": 7})]
    assert str(trial.spent("llm")) == "0.75"
    with pytest.raises(UsageError, match="expected int"):
        charge.run_now("7")
