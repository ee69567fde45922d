"""Test the modules in examples/wasm, built with their real toolchains."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from relet import Flow, Reject
from tests.support.programs import missing_program, require_program

pytestmark = pytest.mark.system
SOURCES = Path(__file__).parents[3] / "examples" / "wasm"
DEBIAN = (
    'build.rustc="/usr/bin/rustc"',
    'source.crates-io.replace-with="debian"',
    'source.debian.directory="/usr/share/cargo/registry"',
)
ENVIRONMENT = {**os.environ, "GOOS": "wasip1", "GOARCH": "wasm"}  # Copied before fixtures move the cache directory.


def tool(*command: str | Path, cwd: Path = SOURCES) -> str:
    require_program(str(command[0]))
    return subprocess.check_output(command, cwd=cwd, env=ENVIRONMENT, text=True).strip()


def go(folder: Path, source: str = "go") -> Path:
    tool("go", "build", "-o", folder / "go.wasm", *(SOURCES / source).glob("*.go"))
    return folder / "go.wasm"


def rust(folder: Path) -> Path:
    target, cargo = "wasm32-wasip1", ["cargo"]
    if not Path(tool("rustc", "--print", "target-libdir", "--target", target)).exists():
        # The target's name in older Rust.
        target, cargo = "wasm32-wasi", ["/usr/bin/cargo", *[f"--config={each}" for each in DEBIAN]]
        if not Path("/usr/lib/rustlib", target).exists():
            missing_program("no Rust target: rustup target add wasm32-wasip1")
    tool(*cargo, "build", "-q", "--target", target, cwd=shutil.copytree(SOURCES / "rust", folder / "rust"))
    return folder / f"rust/target/{target}/debug/words.wasm"


@pytest.mark.parametrize("build", [go, rust])
def test_word_count_examples_written_in_go_and_rust_run_as_wasm_tasks(app, tmp_path, build):
    @app.wasm(build(tmp_path), memory="64M", fuel=10**10)
    def count(text: str) -> dict[str, int]: ...

    trial = count.run_now("größer als\nzwei " * 10_000)
    assert (trial.result, [line.message for line in trial.logs]) == ({"words": 30_000}, ["counting"])
    with pytest.raises(Reject, match="the text is empty"):
        count("")


def test_prime_counting_example_written_in_c_runs_as_a_wasm_task_within_its_memory_limit(app, tmp_path):
    if not Path(tool("clang", "--target=wasm32-wasi", "-print-libgcc-file-name")).exists():
        missing_program("clang has no runtime library for wasm32-wasi")
    tool("clang", "--target=wasm32-wasi", "-O2", "-o", tmp_path / "primes.wasm", "c/primes.c")

    @app.wasm(tmp_path / "primes.wasm", memory="8M")
    def primes(below: int) -> int: ...

    assert primes(1_000_000) == 78_498
    with pytest.raises(Reject, match="out of memory"):
        primes(100_000_000)


def test_booking_flow_example_written_in_go_charges_once_and_refunds_an_unapproved_booking(app, t, tmp_path):
    ledger = []

    @app.task
    def charge(cents: int) -> str:
        ledger.append(cents)
        return str(cents)

    @app.task
    def refund(receipt: str) -> None:
        ledger.append(-int(receipt))

    @app.wasm(go(tmp_path, "durable"), tasks=[charge, refund])
    def booking(flow: Flow, number: int, cents: int) -> str: ...

    approved, ignored = booking.enqueue(1, 100), booking.enqueue(2, 30)
    t.run_until_idle()
    app.emit("approved:1")
    t.run_until_idle(skip_ahead=True)
    assert (approved.result(0), ignored.state, ledger) == ("100", "dead", [100, 30, -30])
