"""`relet init`: write a starter tasks.py and relet.toml. Existing files are never overwritten."""

from __future__ import annotations

from argparse import Namespace
from pathlib import Path

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.cli.parser import Parser, add_output_flags

_TASKS = '''\
"""Background jobs of this project.

    relet worker                               start a worker
    relet enqueue greet name=World --wait      enqueue a job and wait for its result
    relet status                               show jobs, queues and workers
"""

from relet import App, Context

app = App()


@app.task
async def greet(name: str) -> str:
    return f"Hello, {name}!"


@app.task(queue="reports", max_attempts=5)
def count_words(ctx: Context, text: str) -> int:
    """A plain function runs in a thread. Use `ctx` to identify the job and to report progress."""
    ctx.progress(50, "counting")
    return len(text.split())
'''

_TOML = """\
# Relet's settings. Flags and environment variables (RELET_URL, RELET_LEASE, ...) override this file.
# `relet worker --help-all` describes each setting. If the URL contains a password, set RELET_URL instead.

url = "sqlite:///relet.db"   # or "postgresql://host/database"
app = "tasks:app"

# slots = 10           # how many jobs each worker process runs at once
# lease = "90s"        # how long an unresponsive worker keeps its jobs
# queues = { default = 3, reports = 1 }
"""


def configure(parser: Parser) -> None:
    parser.set_handler(run)
    parser.add_argument("directory", nargs="?", default=".", help="where to write the files (the current directory)")
    add_output_flags(parser)


def run(args: Namespace, out: Output) -> None:
    folder = Path(args.directory)
    tasks = folder / "tasks.py"
    toml = folder / "relet.toml"
    is_new = _create_file(tasks, _TASKS)
    # If tasks.py already existed, its App name and database are unknown, so comment out `app` and `url` in relet.toml.
    settings = _TOML if is_new else _TOML.replace("\nurl = ", "\n# url = ").replace("\napp = ", "\n# app = ")
    done = {tasks: is_new, toml: _create_file(toml, settings)}
    written = [str(file) for file, was_written in done.items() if was_written]
    kept = [str(file) for file, was_written in done.items() if not was_written]
    out.record(
        {"written": written, "kept": kept},
        lambda: [f"wrote {path}" for path in written] + [f"kept {path}, which already exists" for path in kept],
    )
    cd_prefix = "" if folder == Path() else f"cd {folder} && "
    job = "greet name=World" if is_new else "TASK"
    out.info(f"next: {cd_prefix}relet worker, and in another terminal: relet enqueue {job} --wait")


def _create_file(file: Path, text: str) -> bool:
    """Create the file. Return False if it already exists."""
    if file.exists():
        return False
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        # Mode "x" fails instead of overwriting a file that another process has just created.
        with file.open("x", encoding="utf-8") as stream:
            stream.write(text)
    except OSError as error:
        raise CommandError(Exit.REFUSED, f"{file} cannot be written", str(error)) from error
    return True
