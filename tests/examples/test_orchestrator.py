"""Test the orchestrator example: its checks can fail, its statistics are accurate, and its demo completes."""

import subprocess
import sys
from datetime import UTC, datetime, timedelta
from importlib.metadata import distribution
from pathlib import Path
from uuid import uuid4

import msgspec
import pytest

from examples.orchestrator.ledger import Run
from examples.orchestrator.packages import Package, installed
from examples.orchestrator.report import Report, build_report, page
from examples.orchestrator.verify import overlapping_runs, premature_firings
from relet.records import FiringInfo

ROOT = Path(__file__).parents[2]
START = datetime(2026, 1, 1, tzinfo=UTC)


def run(began: float, ended: float) -> Run:
    return Run("cleanup", 1, began, ended, "", False)


def firing(fired: int, ended: int, outcome: str = "succeeded") -> FiringInfo:
    at = START + timedelta(seconds=fired)
    return FiringInfo(at, uuid4(), "due", at, START + timedelta(seconds=ended), outcome)


def test_overlap_check_reports_runs_that_overlap_in_time_but_not_back_to_back_runs() -> None:
    cleanup = run(2, 3)
    assert overlapping_runs([cleanup], [run(0, 2), run(3, 4)]) == []
    assert overlapping_runs([cleanup], [run(0, 2.1)])
    assert overlapping_runs([cleanup], [run(2.9, 4)])
    assert overlapping_runs([cleanup], [run(1, 4)])
    assert overlapping_runs([cleanup], [run(2.4, 2.6)])


def test_demo_check_detects_a_task_that_ran_before_its_dependency_succeeded() -> None:
    first, second = firing(10, 11), firing(20, 21)
    assert premature_firings([second, first], [firing(5, 6), firing(12, 15)]) == []
    assert premature_firings([second, first], [firing(5, 6)]) == [second]
    assert premature_firings([second, first], [firing(12, 15, "dead")]) == [second]
    assert premature_firings([second, first], [firing(19, 25)]) == [second]


@pytest.mark.slow
def test_package_scan_reports_the_real_version_and_size_of_an_installed_package() -> None:
    found = next(package for package in installed() if package.name == "msgspec")
    files = [Path(str(file.locate())) for file in distribution("msgspec").files or ()]
    assert found.version == distribution("msgspec").version
    assert found.size == sum(path.stat().st_size for path in files if path.is_file()) > 0


def test_report_computes_totals_and_escapes_package_names() -> None:
    packages = [Package("<small>", "1", 2, 1_000, ("large", "gone")), Package("large", "2", 3, 5_000_000, ())]
    report = build_report(packages, "now", budget=2_000_000)
    assert (report.files, report.size, report.over_budget) == (5, 5_001_000, ("large",))
    assert (report.required_most, report.not_installed) == ((("large", 1), ("gone", 1)), ("gone",))
    assert [package.name for package in report.packages] == ["large", "<small>"]
    assert "&lt;small&gt;" in page(report)
    assert "<small>" not in page(report)


@pytest.mark.slow
def test_demo_passes_its_own_checks_and_writes_a_report_of_the_installed_packages(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "examples.orchestrator", "--folder", str(tmp_path)]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert ran.stdout.count("PASS") == 3
    assert ran.stdout.count("process-data is disabled") == 2
    report = msgspec.json.decode((tmp_path / "report.json").read_bytes(), type=Report)
    assert {package.name for package in report.packages} == {package.name for package in installed()}
    assert "<h1>Installed packages</h1>" in (tmp_path / "report.html").read_text()
