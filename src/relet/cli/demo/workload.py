"""The demo's tasks: one measures a source file, one fails twice before it succeeds, and one always kills its process.

Each run appends a line to a file called the ledger, which stands for side effects in the outside world. The ledger is
independent of the database, and keeps every line. A line is written with a single system call, so neither a kill nor
another process can corrupt it.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import signal
import sysconfig
import tokenize
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from relet import App, Context, Retry
from relet.runtime.clock import SystemClock

LEDGER_VARIABLE = "RELET_DEMO_LEDGER"
FLAKY_FAILURES = 2

app = App()


@dataclass(frozen=True)
class Measured:
    lines: int
    tokens: int
    sha256: str
    flaw: str = ""
    """The error that Python's tokenizer raised for this source file, if any. Some files are invalid on purpose."""


@dataclass(frozen=True)
class Effect:
    """One line of the ledger."""

    key: str
    """The idempotency key, which is the same for all runs of a job."""
    fence: int
    """A number that increases with each run of the same job (its fencing token)."""
    at: int
    """The time at which the run started, in microseconds since the epoch."""
    pid: int
    digest: str


@app.task
def measure(ctx: Context, path: str) -> Measured:
    """Tokenize, count and hash one file."""
    started_at = SystemClock().now()
    result = measure_file(Path(path))
    record_effect(ctx, started_at, digest(result))
    return result


@app.task(retry=Retry(FLAKY_FAILURES + 1, backoff="fixed", first="200ms"))
def flaky(ctx: Context, number: int) -> int:
    """Fail twice, then succeed."""
    if ctx.attempt <= FLAKY_FAILURES:
        raise ConnectionError(f"the network is down (attempt {ctx.attempt}, a failure that the demo simulates)")
    record_effect(ctx, SystemClock().now(), str(number))
    return number


@app.task(max_crashes=1)  # Give up after one crash instead of the default 3, to keep the demo short.
def poison() -> None:
    """Kill the process that runs this job."""
    os.kill(os.getpid(), signal.SIGKILL)


def measure_file(path: Path) -> Measured:
    """Count the lines and tokens of a file, and hash it. The result is deterministic."""
    source = path.read_bytes()
    tokens = 0
    flaw = ""
    try:
        for _ in tokenize.tokenize(io.BytesIO(source).readline):
            tokens += 1
    except (SyntaxError, tokenize.TokenError, UnicodeError) as error:
        flaw = type(error).__name__
    return Measured(source.count(b"\n"), tokens, hashlib.sha256(source).hexdigest(), flaw)


def digest(result: Measured) -> str:
    """Return a short hash of a result."""
    return hashlib.sha256(repr(result).encode()).hexdigest()[:16]


def record_effect(ctx: Context, started_at: int, result_digest: str) -> None:
    """Append a line for this run to the ledger."""
    effect = Effect(ctx.idempotency_key, ctx.lease.token, started_at, os.getpid(), result_digest)
    line = json.dumps(asdict(effect)).encode() + b"\n"
    ledger = os.open(os.environ[LEDGER_VARIABLE], os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    try:
        os.write(ledger, line)
    finally:
        os.close(ledger)


def read_effects(ledger: Path) -> Iterator[Effect]:
    if ledger.exists():
        for line in ledger.read_text().splitlines():
            yield Effect(**json.loads(line))


def sources() -> list[Path]:
    """List the source files of the standard library, without its tests, which some installations lack."""
    root = Path(sysconfig.get_paths()["stdlib"])
    excluded = {"site-packages", "test", "tests"}
    return sorted(path for path in root.rglob("*.py") if excluded.isdisjoint(path.relative_to(root).parts))
